// Sending a resolution, and finding out what it has done. Unless the proxy confirms every key, the
// page reads the remaining keys again and reports their state.

import { correctErrors, forgetErrors } from "./errors.js";
import { causeOf, count, plural, recordedError, sameVersion } from "./format.js";
import { newReport } from "./report.js";
import { forget } from "./scan.js";

const readTimeout = 15000; // milliseconds
const pauseFactor = 4; // the pause between two rounds of reads, in multiples of a round's duration

let proxy; // {call, refresh}
let onChange;
const watches = new Set(); // the reports whose keys are still being read

const keyRef = (k) => ({ key_hash: k.key_hash, since: k.since, cause: causeOf(k) });

// forgetKeys removes keys from the lists.
export function forgetKeys(keys) {
  forget(keys);
  forgetErrors(keys);
  onChange();
}

// stateRemark describes the current version of a key that the operator saw as old.
function stateRemark(old, k) {
  if (sameVersion(old, k)) return "unchanged so far.";
  if (recordedError(k)) return "now has a new server error or decline (" + recordedError(k) + "). Check it again.";
  switch (k.state) {
    case "free":
      return "now released or expired. Its next request will be executed.";
    case "in_progress":
      return "now in flight.";
    case "unknown":
      return "now has a new unknown outcome. Check it again.";
    case "completed":
      return k.status ? "now completed with status " + k.status + ". Retries are not executed." : "now marked as executed.";
    default:
      return "now unreadable.";
  }
}

// readAgain reads the keys of a watch that aren't known to have changed.
async function readAgain(watch) {
  const began = performance.now();
  watch.nextAt = Infinity;
  const changed = [];
  for (const item of watch.items.filter(({ done }) => !done)) {
    try {
      const k = await proxy.call("GET", "/api/keys/" + item.key.key_hash, undefined, AbortSignal.timeout(readTimeout));
      item.remark = stateRemark(item.key, k);
      item.done = !sameVersion(item.key, k);
      if (item.done) changed.push(item.key);
      correctErrors(k);
    } catch {
      item.remark = "can't be read yet. Retrying.";
      break;
    }
  }

  const settled = watch.items.every(({ done }) => done);
  const replaced = !watches.has(watch); // by a late reply
  if (!replaced) watch.report.show("warn", settled ? watch.settledMessage : watch.message, watch.items);
  if (settled) watches.delete(watch);
  if (changed.length > 0) {
    forgetKeys(changed);
    proxy.refresh();
  }
  watch.nextAt = performance.now() + Math.min(readTimeout, pauseFactor * (performance.now() - began));
}

// warn shows a warning, and keeps reading the keys of the items that aren't done. Once all are,
// the warning becomes settledMessage.
function warn(report, message, items, settledMessage = message) {
  report.show("warn", message, items);
  const watch = { report, message, items, settledMessage };
  watches.add(watch);
  readAgain(watch);
  return watch;
}

// followResolutions reads the keys of open warnings again, if that is due.
export function followResolutions() {
  for (const watch of watches) {
    if (!watch.report.isShown()) watches.delete(watch);
    else if (performance.now() >= watch.nextAt) readAgain(watch);
  }
}

const unread = (key) => ({ key, remark: "not read yet." });

// send returns {kept, warning} if the proxy has said what happened to each key, and {uncertain} with
// a reason if it hasn't. It throws if the proxy has rejected the whole request.
async function send(keys, resolution) {
  try {
    return await proxy.call("POST", "/api/keys/resolve", { keys: keys.map(keyRef), ...resolution });
  } catch (error) {
    const { code, result } = error.problem ?? {};
    if (["bad_request", "unauthorized", "read_only", "cross_origin", "wrong_host"].includes(code)) throw error;
    if (!result || result.resolved + result.kept.length < keys.length) return { uncertain: error.message };
    return { kept: result.kept, warning: code === "audit_failed" ? "The audit log could not be written." : "" };
  }
}

// showReply reports a reply that covers every key.
function showReply(report, keys, { kept, warning }, { summarize, remark }) {
  const hashes = new Set(kept.map((k) => k.key_hash));
  const skipped = keys.filter((k) => hashes.has(k.key_hash));
  const resolved = keys.filter((k) => !hashes.has(k.key_hash));
  forgetKeys(resolved);
  if (skipped.length === 0 && !warning) {
    report.show("good", summarize(resolved.length), resolved.map((key) => ({ key })));
    return;
  }

  // A browser repeats a request whose connection breaks, so the earlier change may be this one.
  const message = [
    skipped.length > 0 && plural(skipped.length, "key") + " had already changed. Check the current state below.",
    resolved.length > 0 && summarize(resolved.length),
    warning,
  ];
  warn(report, message.filter(Boolean).join(" "), [...skipped.map(unread), ...resolved.map((key) => ({ key, remark, done: true }))]);
}

// submission returns the submit and abandon functions of a dialog that applies action.resolution to
// keys, and reports the result in box. action.summarize describes a number of resolved keys, and
// action.remark one of them.
export function submission(keys, box, action) {
  let report;
  let watch;
  const openReport = () => {
    watches.delete(watch);
    if (!report?.isShown()) report = newReport(box);
    return report;
  };
  const showUncertain = (reason) => {
    const subject = keys.length === 1 ? "The key" : "Any of the " + count(keys.length) + " keys";
    const message = "The result is uncertain. " + reason + " " + subject + " may have been " + action.remark + ", or still may be.";
    watch = warn(openReport(), message, keys.map(unread), "The result was uncertain. " + reason + " The page has read each key again.");
  };

  return {
    abandon: () => showUncertain("The proxy has not replied."),
    async submit(close) {
      let reply;
      try {
        reply = await send(keys, action.resolution);
      } catch (error) {
        if (report) openReport().show("warn", "Nothing was changed. " + error.message, keys.map((key) => ({ key })));
        throw error;
      }

      close();
      if (reply.uncertain) showUncertain(reply.uncertain);
      else showReply(openReport(), keys, reply, { summarize: action.summarize, remark: action.remark + "." });
      proxy.refresh();
    },
  };
}

// initSubmit sets the API client, and a function that is called after keys have left the lists.
export function initSubmit(p, changed) {
  proxy = p;
  onChange = changed;
}
