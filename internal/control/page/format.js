// Helpers for formatting numbers and times and for creating DOM elements.

// element creates an element. To prevent XSS, text is never interpreted as markup.
export function element(name, text, cls) {
  const e = document.createElement(name);
  if (text !== undefined) e.textContent = text;
  if (cls) e.className = cls;
  return e;
}

export const byId = (id) => document.getElementById(id);

// setText sets e's text only if it differs, so that screen readers do not announce it again.
export function setText(e, text) {
  if (e.textContent !== text) e.textContent = text;
}

const units = [["day", 86400], ["hour", 3600], ["minute", 60], ["second", 1]];

// formatDuration formats seconds as an approximate duration, such as "3 minutes" or "1 day 4
// hours".
export function formatDuration(seconds) {
  const s = Math.max(0, Math.round(seconds));
  const part = (n, [name]) => n + " " + name + (n === 1 ? "" : "s");
  // Use seconds for less than two minutes, because "1 minute" is too imprecise for 90 seconds.
  const i = units.findIndex(([name, size]) => s >= size && (name !== "minute" || s === size || s >= 2 * size));
  if (i < 0) return part(s, units[3]);
  const size = units[i][1];
  if (i < 2 && s < 10 * size) {
    const smaller = units[i + 1][1];
    const all = Math.round(s / smaller) * smaller; // round first to avoid "1 hour 60 minutes"
    const rest = Math.round((all % size) / smaller);
    return part(Math.floor(all / size), units[i]) + (rest ? " " + part(rest, units[i + 1]) : "");
  }
  const n = Math.round(s / size);
  return i > 0 && i < 3 && n * size >= units[i - 1][1] ? part(1, units[i - 1]) : part(n, units[i]);
}

// rate formats a number of requests per second.
export function rate(n) {
  if (n === 0) return "0";
  if (n < 0.1) return "< 0.1";
  return n < 10 ? n.toFixed(1) : count(Math.round(n));
}

export const count = (n) => n.toLocaleString("en-US");

// relativeTime returns a time element such as "3 minutes ago", with the absolute time as its
// tooltip.
export function relativeTime(iso, now) {
  const seconds = (now - Date.parse(iso)) / 1000;
  const e = element("time", seconds < 1.5 ? "just now" : formatDuration(seconds) + " ago");
  e.dateTime = iso;
  e.title = new Date(iso).toLocaleString();
  return e;
}

const clock = new Intl.DateTimeFormat("en-US", {
  month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23", timeZoneName: "short",
});

// clockTime returns a time element with the date and time in the browser's time zone, such as
// "Dec 25, 19:37:32 UTC", for comparison with the upstream's logs.
function clockTime(iso) {
  const e = element("time", clock.format(new Date(iso)), "clock");
  e.dateTime = e.title = iso;
  return e;
}

// requestFields returns a label and a value for each detail that is known about a key's request.
// The values come from clients and must only be shown as text.
export const requestFields = (k) => [
  [k.reference_inexact ? "Reference (truncated or altered)" : "Reference", k.reference],
  ["Request", [k.method, k.path].filter(Boolean).join(" ")],
  ["Request ID", k.request_id],
].filter(([, value]) => value);

// requestDetails returns an element that shows a key's requestFields and the time of its claim.
export function requestDetails(k) {
  const box = element("span", undefined, "request");
  // bdi keeps right-to-left text in a value from reordering the text around it.
  for (const [label, value] of requestFields(k)) box.append(element("span", label), " ", element("bdi", value), " ");
  if (k.since) box.append(element("span", k.state === "completed" ? "Recorded" : "Claimed"), " ", clockTime(k.since));
  return box;
}
