// The boxes of the summary, and the line above them that says whether any operation is unresolved.

import { byId, count, element, formatDuration, formatTime, plural, setText } from "./format.js";

const allClearLifetime = 60000; // milliseconds for which a scan of a shared store counts as recent

// showStat shows a box of the summary, and returns it.
export function showStat(id, title, value, unit, tone) {
  let box = byId("summary-" + id);
  if (!box) {
    box = element("div");
    box.id = "summary-" + id;
    const dd = element("dd");
    dd.append(element("span", "", "value"), element("span", "", "unit"));
    box.append(element("dt", title), dd);
    byId("summary").append(box);
  }
  box.dataset.tone = tone || "";
  setText(box.querySelector(".value"), value);
  setText(box.querySelector(".unit"), unit);
  return box;
}

// showLink sets the link from a box to the unresolved operations. Without text, it has none.
function showLink(box, text) {
  const link = box.querySelector("a") || box.querySelector("dd").appendChild(element("a"));
  link.href = "#unknown";
  link.hidden = !text;
  setText(link, text);
}

// atLeast formats a count. Unless it is current, there may be more, so zero would mislead.
function atLeast(n, current) {
  if (current) return count(n);
  return n > 0 ? count(n) + "+" : "–";
}

// lostKeys says why the store may lack keys that nobody has resolved, or returns "".
function lostKeys(status) {
  if (status.conditions.some((t) => t.code === "data_loss")) return "some may be forgotten";
  return byId("forgotten").hasChildNodes() ? "earlier ones forgotten" : "";
}

function showUnknown({ n, current, error }, lost) {
  let unit = n > 0 ? "" : lost || "keys";
  if (error) unit = "unavailable";
  else if (!current) unit = "scanning";
  const box = showStat("unknown", "Unknown outcomes", atLeast(n, current), unit, n > 0 || lost ? "bad" : "");
  showLink(box, n > 0 ? "resolve below" : "");
}

function showErrors({ n, declines, current, asOf, declinesAsOf, running }, lost, now) {
  const age = (time) => "as of " + formatDuration((now - time) / 1000) + " ago";
  let unit = asOf ? "out of date" : "incomplete";
  if (current) unit = lost || age(asOf);
  else if (running) unit = "scanning";
  const box = showStat("errors", "Server errors", atLeast(n, current), unit, n > 0 || lost ? "bad" : "");
  showLink(box, n > 0 ? "resolve" : "");
  showStat("declines", "Declines (4xx)", atLeast(declines, declinesAsOf), declinesAsOf ? age(declinesAsOf) : running ? "scanning" : "incomplete");
}

// verdict returns a tone, a headline and any details.
function verdict(status, { unknown, errors, now, unreachable, stalled }) {
  if (unreachable) return ["neutral", "Unresolved operations can't be checked until the proxy responds."];
  const n = unknown.n + errors.n;
  const storeFails = stalled || unknown.error || errors.failed || status.conditions.some((t) => t.code === "store");
  const current = unknown.current && errors.current && !storeFails;
  if (n > 0) {
    const blocks = n === 1 ? " blocks its retries." : " block their retries.";
    return ["bad", (current ? "" : "At least ") + plural(n, "unresolved operation") + blocks];
  }
  if (lostKeys(status)) return ["warn", "No unresolved operation is listed, but the store has forgotten keys."];
  if (storeFails) return ["warn", "Can't be checked.", "The store doesn't list its keys, so there may be unresolved operations."];
  if (!current || !unknown.rechecked || !errors.rechecked) return ["neutral", "Not all keys have been checked for unresolved operations yet."];

  const clear = "No operation is unresolved.";
  if (status.store.type === "file") return ["good", "All clear.", clear];
  if (status.store.type === "memory") {
    return ["good", "All clear.", clear + " The memory store has forgotten any keys from before " + formatTime(Date.parse(status.started)) + "."];
  }
  const asOf = Math.min(unknown.asOf, errors.asOf);
  const tone = now - asOf < allClearLifetime ? "good" : "neutral";
  return [tone, "All clear as of " + formatTime(asOf) + ".", "None of the operations found by then is still unresolved."];
}

// showBlocked shows what is left to do. The fields unknown and errors of work each have a count n,
// the time asOf of its scan, and whether that count is current, as far as the page can know.
// They are rechecked if the scan has followed the last resolution.
export function showBlocked(status, work) {
  showUnknown(work.unknown, lostKeys(status));
  showErrors(work.errors, lostKeys(status), work.now);

  const [tone, headline, details = ""] = verdict(status, work);
  const line = byId("verdict");
  line.dataset.tone = tone;
  setText(line.firstElementChild, headline);
  setText(line.lastElementChild, details);
}
