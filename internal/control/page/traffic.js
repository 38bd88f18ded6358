// A copy of the traffic history that the proxy keeps.

const minute = 60000;
const maxSpan = 15 * minute;

let samples = []; // from GET /api/traffic, oldest first
let process; // start time of the process that recorded the samples

const end = () => samples.at(-1)?.end_ms ?? 0;

// fetchTraffic fetches the new samples of the process that started at the given time.
export async function fetchTraffic(call, started) {
  if (started !== process) samples = [];
  process = started;
  const fetched = await call("GET", "/api/traffic?after=" + end());
  samples.push(...fetched.samples.filter((s) => s.end_ms > end())); // polls can overlap
  samples = samples.filter((s) => s.end_ms > end() - maxSpan);
}

// span returns the milliseconds that a chart covers. It is shorter while the process is new.
export const span = () => Math.min(maxSpan, Math.max(minute, end()));

// seriesOf returns a route's intervals as {from, to, rate}. The times are ages in milliseconds, and
// rate returns the requests per second with an outcome.
export const seriesOf = (route) => samples.map((s) => ({
  from: Math.min(span(), end() - s.start_ms),
  to: end() - s.end_ms,
  rate: (outcome) => 1000 * (s.routes[route]?.[outcome] || 0) / Math.max(1, s.end_ms - s.start_ms),
}));

// secondsSince returns the age of the latest guarded request with an outcome, or Infinity.
export function secondsSince(outcome) {
  const last = samples.findLast((s) => Object.entries(s.routes).some(([route, counts]) => route && counts[outcome]));
  return last ? (end() - last.start_ms) / 1000 : Infinity;
}
