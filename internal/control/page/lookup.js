// Looking up and resolving a single key.

import { byId, element, relativeTime, requestDetails, setText, formatDuration } from "./format.js";
import { confirmExecuted, confirmRelease, record } from "./resolve.js";

const labels = { free: "no entry", "in-progress": "in flight", unknown: "unknown", completed: "completed", unreadable: "unreadable" };
const tones = { free: "neutral", "in-progress": "busy", unknown: "bad", completed: "good", unreadable: "bad" };

let proxy; // {call, now, readOnly, refresh}

// describe returns a paragraph that explains the key's state.
function describe(k) {
  const p = element("p", "", "description");
  const when = k.since ? relativeTime(k.since, proxy.now()) : undefined;
  const by = k.replica ? " by " + k.replica : "";
  const left = k.ttl_left_seconds ? " for another " + formatDuration(k.ttl_left_seconds) : "";
  switch (k.state) {
    case "free":
      p.append("The store has no entry for this key_hash.");
      break;
    case "in-progress":
      p.append("Being executed" + by);
      if (when) p.append(", claimed ", when);
      p.append(". Its lease is renewed while the request runs and has " + formatDuration(k.lease_left_seconds || 0) + " left.");
      break;
    case "unknown":
      p.append("The request may or may not have been executed" + (k.cause ? " (cause: " + k.cause + ")" : ""));
      if (when) p.append(". The key was claimed ", when, by);
      p.append(". Retries are rejected" + left + ", or until the key is resolved.");
      break;
    case "completed":
      p.append(k.status ? "Its response has status " + k.status : "The request was executed");
      if (when) p.append(", recorded ", when);
      p.append(k.response_not_stored ? ". The response was not stored" + (k.cause ? " (" + k.cause + ")" : "") + ", so retries are rejected" + left + "." : ". It is replayed to retries" + left + ".");
      break;
    default:
      p.append("This instance cannot read the stored entry. Requests with this key are rejected.");
  }
  return p;
}

function field(form, name, text, make, value) {
  const label = element("label", text);
  const input = element(make);
  input.id = label.htmlFor = "record-" + name;
  input.value = value;
  input.spellcheck = false;
  form.append(label, input);
  return input;
}

// recordForm returns a form for recording the response of a request that was executed.
function recordForm(k) {
  const box = element("details");
  const form = element("form");
  form.id = "record";
  form.append(element("p", "Retries will receive this response instead of being executed.", "note"));
  const status = field(form, "status", "Status", "input", "201");
  status.inputMode = "numeric";
  const type = field(form, "type", "Content-Type", "input", "application/json");
  const body = field(form, "body", "Body", "textarea", "");
  const error = element("p", "", "error");
  error.role = "alert";
  form.append(error, element("button", "Record this response", "main"));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    setText(error, "");
    const bytes = Array.from(new TextEncoder().encode(body.value), (b) => String.fromCharCode(b)).join("");
    const header = type.value.trim() ? { "Content-Type": [type.value.trim()] } : {};
    try {
      await record(k, { status: Number(status.value), header, body: btoa(bytes) });
      await showResolved(k, "Recorded. Retries will receive this response.");
      await proxy.refresh();
    } catch (failed) {
      setText(error, failed.message);
    }
  });
  box.append(element("summary", "Executed: record the response"), form);
  return box;
}

function showFound(k, note) {
  const line = element("div", "", "line");
  const pill = element("span", labels[k.state] || k.state, "pill");
  pill.dataset.tone = tones[k.state] || "neutral";
  line.append(pill, element("strong", k.route || ""));
  const parts = [line, describe(k), requestDetails(k), element("p", k.key_hash, "hash")];
  if (note) parts.unshift(element("p", note, "done"));
  const held = k.state === "unknown" || k.state === "in-progress";
  if (held && proxy.readOnly()) parts.push(element("p", "Set control.token_file to resolve this key here.", "note"));
  if (held && !proxy.readOnly()) {
    const release = element("button", k.state === "unknown" ? "Not executed: release the key…" : "Release the key…", "danger");
    release.type = "button";
    release.addEventListener("click", () => confirmRelease([k], (done) => showResolved(k, done)));
    parts.push(release);
  }
  if (k.state === "unknown" && !proxy.readOnly()) {
    const executed = element("button", "Executed, response lost…");
    executed.type = "button";
    executed.addEventListener("click", () => confirmExecuted([k], (done) => showResolved(k, done)));
    parts.push(recordForm(k), executed);
  }
  const raw = element("details");
  raw.append(element("summary", "Raw JSON"), element("pre", JSON.stringify(k, null, 2)));
  byId("found").replaceChildren(...parts, raw);
}

const get = (hash) => proxy.call("GET", "/api/keys/" + encodeURIComponent(hash));

// showResolved fetches and shows a key after it was resolved.
async function showResolved(k, note) {
  showFound(await get(k.key_hash), note);
  byId("found").focus();
}

async function lookUp(hash) {
  const box = byId("found");
  box.setAttribute("aria-busy", "true");
  try {
    showFound(await get(hash));
  } catch (error) {
    box.replaceChildren(element("p", error.message, "error"));
  }
  box.removeAttribute("aria-busy");
}

// find looks up a key by its hash and focuses the result.
export async function find(hash) {
  byId("hash").value = hash;
  await lookUp(hash);
  byId("found").focus();
}

// initLookup registers the event handler of the lookup form.
export function initLookup(p) {
  proxy = p;
  byId("by-hash").addEventListener("submit", (event) => {
    event.preventDefault();
    lookUp(byId("hash").value.trim());
  });
}
