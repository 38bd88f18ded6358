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

const units = [["d", 86400], ["h", 3600], ["m", 60], ["s", 1]];

// formatDuration rounds seconds to two units, such as "30d", "23h59m" or "5m3s". Days start at 48 hours.
export function formatDuration(seconds) {
  const largest = (s) => (s >= 2 * 86400 ? 0 : s >= 3600 ? 1 : 2);
  const step = units[largest(seconds) + 1][1];
  const s = Math.max(0, Math.round(seconds / step) * step);
  const [[major, majorSize], [minor, minorSize]] = units.slice(largest(s));
  const part = (n, unit) => (n > 0 ? n + unit : "");
  return part(Math.floor(s / majorSize), major) + part(s % majorSize / minorSize, minor) || "0s";
}

// rate formats a number of requests per second.
export function rate(n) {
  if (n === 0) return "0";
  if (n < 0.1) return "< 0.1";
  return n < 10 ? n.toFixed(1) : count(Math.round(n));
}

export const count = (n) => n.toLocaleString("en-US");

// relativeTime returns a time element such as "3m ago", with the absolute time as its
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
export function clockTime(iso) {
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
