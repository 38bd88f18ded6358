// The route cards, which show each route's traffic and effective settings.

import { count, element, setText, rate } from "./format.js";
import { latest, newPlot, outcomes, plot } from "./plot.js";

const cards = new Map(); // route name → the card's elements
const zero = () => Object.fromEntries(outcomes.map(([o]) => [o, 0]));
const sum = (counts) => Object.values(counts || {}).reduce((a, b) => a + b, 0);

function newCard() {
  const card = { box: element("article", "", "card route") };
  card.title = element("h3");
  card.mode = element("span", "", "pill");
  card.match = element("p", "", "match");
  card.guarantee = element("div", "", "guarantee");
  card.svg = newPlot();
  const caption = element("figcaption", "requests per second; “executed” includes errors such as 500");
  const figure = element("figure");
  figure.append(caption, card.svg);
  const legend = element("table", "", "legend");
  const head = element("tr");
  for (const text of ["Outcome", "Per sec.", "Total"]) {
    const cell = element("th", text);
    cell.scope = "col";
    head.append(cell);
  }
  card.numbers = new Map();
  const rows = outcomes.map(([o, label]) => {
    const row = element("tr");
    const name = element("th");
    name.scope = "row";
    name.append(element("span", "", "swatch " + o), label);
    const cells = [element("td"), element("td")];
    row.append(name, ...cells);
    card.numbers.set(o, { row, cells });
    return row;
  });
  const thead = element("thead"), tbody = element("tbody");
  thead.append(head);
  tbody.append(...rows);
  legend.append(thead, tbody);
  card.more = element("p", "", "note");
  card.rule = element("div", "", "rule");
  const details = element("details");
  details.append(element("summary", "Effective settings"), card.rule);
  const line = element("div", "", "line");
  line.append(card.title, card.mode);
  const data = element("div", "", "data");
  data.append(figure, legend);
  card.box.append(line, card.match, data, card.more, card.guarantee, details);
  return card;
}

// value formats a setting's value for display.
function value(v) {
  if (Array.isArray(v)) return v.length === 0 ? "none" : v.map(value).join(", ");
  if (v === "" || v === null) return "none";
  return typeof v === "object" ? (Object.keys(v).length === 0 ? "none" : JSON.stringify(v)) : String(v);
}

// showRule lists the route's explicit settings, followed by the defaults.
function showRule(card, settings) {
  const text = JSON.stringify(settings || []);
  if (card.settings === text) return; // preserves the user's text selection
  card.settings = text;
  const groups = [["Set for this route", (s) => s.from !== "default"], ["Defaults", (s) => s.from === "default"]];
  card.rule.replaceChildren(...groups.flatMap(([title, belongs]) => {
    const some = (settings || []).filter(belongs);
    if (some.length === 0) return [];
    const table = element("table", "", "settings");
    table.append(element("caption", title));
    const body = element("tbody");
    for (const s of some) {
      const row = element("tr");
      const name = element("th", s.path);
      name.scope = "row";
      const cell = element("td", value(s.value));
      const inFile = /:\d+:\d+$/.test(s.from);
      if (s.from !== "default" && !inFile) cell.append(element("span", s.from, "from"));
      row.append(name, cell);
      body.append(row);
    }
    table.append(body);
    return [table];
  }));
}

const formatCounts = (counts) => Object.entries(counts || {}).filter(([, n]) => n > 0)
  .map(([reason, n]) => count(n) + " " + reason.replaceAll("_", " ")).join(", ");

// showGuarantee shows the report that validate prints for a route or the store.
export function showGuarantee(into, g) {
  const text = JSON.stringify(g);
  if (into.dataset.text === text) return; // preserves the user's text selection
  into.dataset.text = text;
  const summary = element("p");
  summary.append(element("strong", g.match ? g.level : "Store"), " ", g.match ? g.terms : g.level + ": " + g.terms);
  const answers = { "can run twice if": g.can_run_twice_if, "may never run if": g.may_never_run_if, "replays go to": g.replays_go_to, "shares keys with": g.shares_keys_with };
  const list = element("dl");
  for (const [label, clauses] of Object.entries(answers)) {
    if (clauses?.length) list.append(element("dt", label), element("dd", clauses.join("; ")));
  }
  into.replaceChildren(summary, list);
}

function showCard(card, route) {
  setText(card.title, route.name);
  setText(card.mode, route.mode);
  card.mode.dataset.tone = route.mode === "enforce" ? "good" : "neutral";
  setText(card.match, route.guarantee.match);
  showGuarantee(card.guarantee, route.guarantee);
  plot(card.svg, route.name);
  const mean = latest(route.name) || zero();
  for (const [o, { row, cells }] of card.numbers) {
    const all = (route.requests || {})[o] || 0;
    setText(cells[0], rate(mean[o]));
    setText(cells[1], count(all));
    row.className = all === 0 ? "none" : "";
  }
  const rejected = [formatCounts(route.conflicts), formatCounts(route.rejects)].filter(Boolean).join(", ");
  const unknown = formatCounts(route.unknown_outcomes);
  setText(card.more, "In flight " + count(route.in_flight) + (route.waiting ? ", waiting " + count(route.waiting) : "") + ". Rejected since start: " + (rejected || "none") + "."
    + (route.replayed_errors ? " Server errors (5xx or error_if) replayed since start: " + count(route.replayed_errors) + "." : "")
    + (unknown && " Unknown outcomes since start, including resolved ones: " + unknown + ".")
    + (route.would ? " Outcomes in enforce mode would have been: " + (formatCounts(route.would) || "none yet") + "." : ""));
  showRule(card, route.settings);
  card.unknownStatuses = route.settings?.find((s) => s.path === "unknown_statuses")?.value;
}

// gatewayStatuses returns the statuses behind the cause "gateway", as in "502/503/504", or "" for any
// other cause. The store doesn't keep the one that a request got.
export const gatewayStatuses = ({ cause, route }) => (cause === "gateway" && cards.get(route)?.unknownStatuses?.join("/")) || "";

// describeCause returns the cause of a key or a group of keys, followed by any gatewayStatuses.
export const describeCause = (k) => k.cause + (gatewayStatuses(k) && " (" + gatewayStatuses(k) + ")");

// showRoutes renders a card for each route and returns the totals across all routes.
export function showRoutes(into, routes) {
  const all = { rate: 0, replayed: 0, replayedErrors: 0, inFlight: 0, measured: false };
  const names = new Set(routes.map((r) => r.name));
  for (const [name, card] of cards) {
    if (names.has(name)) continue;
    card.box.remove();
    cards.delete(name);
  }
  for (const route of routes) {
    let card = cards.get(route.name);
    if (!card) {
      card = newCard();
      cards.set(route.name, card);
      into.append(card.box);
    }
    showCard(card, route);
    const point = latest(route.name);
    if (point) all.rate += sum(point);
    all.measured = all.measured || Boolean(point);
    all.replayed += (route.requests || {}).replayed || 0;
    all.replayedErrors += route.replayed_errors;
    all.inFlight += route.in_flight;
  }
  into.querySelector(".empty")?.remove();
  if (routes.length === 0) into.append(element("p", "No routes are configured. All requests pass through unguarded.", "card empty"));
  return all;
}

// redraw fits the plots to a new width.
export function redraw() {
  for (const [name, card] of cards) plot(card.svg, name);
}
