// A stacked area chart of a route's requests per second, by outcome.

import { formatDuration } from "./format.js";
import { seriesOf, span } from "./traffic.js";

export const outcomes = [
  ["executed", "executed"], ["replayed", "replayed"], ["passed_through", "passed through"],
  ["rejected", "rejected"], ["released", "released"], ["failed", "no result"],
];

const height = 150;
const margin = { left: 38, right: 8, top: 12, bottom: 20 };

function shape(name, attributes, text) {
  const e = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [k, v] of Object.entries(attributes)) e.setAttribute(k, v);
  if (text !== undefined) e.textContent = text;
  return e;
}

// ceiling rounds n up to 1, 2, 5, 10, 20, 50 and so on, for readable axis labels.
function ceiling(n) {
  const ten = 10 ** Math.floor(Math.log10(Math.max(1, n)));
  return [1, 2, 5, 10].map((f) => f * ten).find((v) => v >= n);
}

const total = (point) => outcomes.reduce((sum, [o]) => sum + point.rate(o), 0);

// plot draws the traffic of the named route into svg at its rendered width.
export function plot(svg, name) {
  const series = seriesOf(name);
  const width = Math.max(200, svg.clientWidth);
  const top = ceiling(Math.max(1, ...series.map(total)));
  const right = width - margin.right, bottom = height - margin.bottom;
  const x = (age) => right - age * (right - margin.left) / span();
  const y = (v) => bottom - v * (bottom - margin.top) / top;
  const waiting = series.length === 0;
  const parts = [];
  for (const v of waiting ? [0, top] : [0, top / 2, top]) {
    parts.push(shape("line", { class: "grid", x1: margin.left, x2: right, y1: y(v), y2: y(v) }));
    parts.push(shape("text", { x: margin.left - 6, y: y(v) + 4, "text-anchor": "end" }, String(v)));
  }
  parts.push(shape("text", { x: margin.left, y: height - 4 }, formatDuration(span() / 1000) + " ago"));
  parts.push(shape("text", { x: right, y: height - 4, "text-anchor": "end" }, "now"));
  const stacked = series.map(() => 0);
  const outline = () => series.flatMap((p, i) => [p.from, p.to].map((age) => x(age) + "," + y(stacked[i])));
  for (const [o] of outcomes) {
    if (!series.some((p) => p.rate(o) > 0)) continue;
    const below = outline().reverse();
    series.forEach((p, i) => { stacked[i] += p.rate(o); });
    parts.push(shape("polygon", { class: o, points: [...outline(), ...below].join(" ") }));
  }
  if (waiting) {
    parts.push(shape("text", { class: "waiting", x: (margin.left + right) / 2, y: (margin.top + bottom) / 2 + 4, "text-anchor": "middle" }, "Collecting data…"));
  }
  svg.setAttribute("viewBox", "0 0 " + width + " " + height);
  svg.setAttribute("aria-label", "Requests per second for " + name + " in the last " + formatDuration(span() / 1000) + "; axis maximum " + top);
  svg.replaceChildren(...parts);
}

// latest returns the mean rates of the last ten seconds, which are stable enough to read.
export function latest(route) {
  const recent = seriesOf(route).slice(-2);
  if (recent.length === 0) return undefined;
  return Object.fromEntries(outcomes.map(([o]) => [o, recent.reduce((sum, p) => sum + p.rate(o), 0) / recent.length]));
}

const samples = new Map(); // the last minute of samples for each metric passed to meanLatency

// meanLatency returns [value, unit] for the mean latency of the last minute, or since startup if
// that minute had no samples.
export function meanLatency(metric, unit, timings) {
  const all = { at: performance.now(), count: 0, seconds: 0 };
  for (const t of timings) {
    all.count += t.count;
    all.seconds += t.seconds;
  }
  let past = (samples.get(metric) || []).filter((t) => all.at - t.at < 60000);
  if (past.length > 0 && all.count < past.at(-1).count) past = []; // the process restarted
  samples.set(metric, [...past, all]);
  if (all.count === 0) return ["–", "no data yet"];
  const from = past.length > 0 && all.count > past[0].count ? past[0] : { count: 0, seconds: 0 };
  const ms = 1000 * (all.seconds - from.seconds) / (all.count - from.count);
  const value = ms < 0.1 ? "< 0.1 ms" : ms < 10 ? ms.toFixed(1) + " ms" : ms < 1000 ? Math.round(ms) + " ms" : (ms / 1000).toFixed(1) + " s";
  return [value, unit];
}

// newPlot returns an empty SVG element for plot.
export const newPlot = () => shape("svg", { role: "img", class: "plot" });
