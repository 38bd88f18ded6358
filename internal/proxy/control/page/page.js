// What the page is made of, and how often it looks. The token stays in this page's memory.

import { at, count, element, put, rate, span } from "./words.js";
import { every, mean } from "./plot.js";
import { gap, redraw, showRoutes } from "./routes.js";
import { listKeys, offerRoutes, startKeys } from "./keys.js";

let token = "";
let status; // the last one
let lost; // since when there has been no response
let timer;
let looks = 0;
let unknown;

async function call(method, path, body) {
  const headers = token ? { Authorization: "Bearer " + token } : {};
  if (body) headers["Content-Type"] = "application/json";
  let response;
  try {
    response = await fetch(path, { method, headers, body: body && JSON.stringify(body), credentials: "omit", cache: "no-store" });
  } catch {
    throw new Error("The proxy can't be reached.");
  }
  const told = await response.json().catch(() => ({}));
  if (response.ok) return told;
  if (response.status === 401) lock(token ? "The token was refused: it is not, or no longer, the one in the file." : "");
  const error = new Error(told.detail || "The proxy responded with status " + response.status + ".");
  error.status = response.status;
  throw error;
}

// lock asks for the token. What was shown stays, out of sight, until it is right.
function lock(why) {
  token = "";
  clearTimeout(timer);
  const already = !at("signin").hidden;
  if (at("question").open) at("question").close();
  at("signin").hidden = false;
  at("open").hidden = at("lock").hidden = true;
  health("calm", "locked");
  put(at("build"), "");
  notices([]);
  put(at("token-error"), why);
  at("token").setAttribute("aria-invalid", String(why !== ""));
  if (!already || why) at("token").select();
  at("token").focus();
}

function health(tone, text) {
  at("health").dataset.tone = tone;
  put(at("health"), text);
}

// notices shows sentences above all else: {tone, text, since, why, errors}, of which the last three may be missing.
function notices(all) {
  const box = at("notices");
  while (box.children.length > all.length) box.lastChild.remove();
  all.forEach(({ tone, text, since, why, errors }, i) => {
    if (!box.children[i]) {
      const age = element("span");
      age.ariaHidden = "true"; // or a screen reader would tell all again with each second
      const p = element("p");
      p.append(element("span"), age, element("span"));
      box.append(element("div", "", "notice"));
      box.children[i].append(p, element("ul"));
    }
    const [p, list] = box.children[i].children;
    box.children[i].dataset.tone = tone;
    put(p.children[0], text + (since ? " since " + clock(since) : ""));
    put(p.children[1], since ? " (" + span((now() - since) / 1000) + ")" : "");
    put(p.children[2], why ? ": " + why + "." : "");
    if (list.children.length !== (errors || []).length || (errors || []).some((f, n) => f !== list.children[n].textContent)) {
      list.replaceChildren(...(errors || []).map((f) => element("li", f)));
    }
  });
}

// now is the proxy's time, whatever the clock of this machine says.
const now = () => Date.parse(status.started) + status.uptime_seconds * 1000;

// clock is a time of today, or a day and a time.
const clock = (at) => Date.now() - at < 12 * 3600 * 1000 ? new Date(at).toLocaleTimeString() : new Date(at).toLocaleString();

function figure(id, title, value, unit, tone) {
  let box = at("glance-" + id);
  if (!box) {
    box = element("div");
    box.id = "glance-" + id;
    const dd = element("dd");
    dd.append(element("span", "", "value"), element("span", "", "unit"));
    box.append(element("dt", title), dd);
    at("glance").append(box);
  }
  box.dataset.tone = tone || "";
  put(box.querySelector(".value"), value);
  put(box.querySelector(".unit"), unit);
  return box;
}

// showUnknown counts what waits for a person, and leads there.
function showUnknown() {
  const some = unknown && unknown.unknown > 0;
  const known = unknown && (some || !unknown.more);
  const value = known ? count(unknown.unknown) + (unknown.more ? "+" : "") : "–";
  const box = figure("unknown", "Unknown outcomes", value, some ? "" : known ? "nothing to decide" : unknown ? "still looking" : "not known", some ? "bad" : "");
  const link = box.querySelector("a");
  if (!some) link?.remove();
  if (some && !link) {
    const a = element("a", "decide below");
    a.href = "#attention";
    box.querySelector("dd").append(a);
  }
}

function show(all) {
  put(at("build"), [status.replica, status.version, "up " + span(status.uptime_seconds), "log level " + status.log_level].filter(Boolean).join(" · "));
  figure("rate", "Requests", all.measured ? rate(all.rate) : "–", "a second");
  figure("flight", "In flight", count(all.inFlight), all.inFlight === 1 ? "request" : "requests");
  figure("replayed", "Replayed", count(all.replayed), all.replayed === 1 ? "retry" : "retries");
  showUnknown();
  const outside = status.unmatched_keys > 0 ? count(status.unmatched_keys) + " with a key, unguarded" : "passed through";
  figure("passed", "Outside all routes", count(status.passed_through), outside, status.unmatched_keys > 0 ? "warn" : "");
  showTimes();
  showState();
}

// showTimes shows where the time goes.
function showTimes() {
  const { type, operations } = status.store;
  const away = status.conditions.some((t) => t.code === "store");
  const [value, unit] = away ? ["–", "can't be used"] : mean("store", "a call", [operations.claim, operations.complete, operations.ping]);
  figure("store", "Store: " + type, value, unit, away ? "bad" : "");
  figure("overhead", "Time in the proxy", ...mean("overhead", "a request", status.routes.map((r) => r.overhead)));
  figure("upstream", "Time in the service", ...mean("upstream", "a request", status.routes.map((r) => r.upstream)));
}

// What a trouble does: in a word, and as a sentence that "since" and its reason follow.
const conditions = {
  store: ["warn", "no store", "Keys have not been checked"],
  upstream: ["bad", "no service", "Requests have failed"],
  paused: ["warn", "paused", "Requests have been waiting"],
  overloaded: ["warn", "overloaded", "Requests have been refused"],
  config_rejected: ["warn", "old configuration", "Not up to date"],
};

// showState says first why requests fail.
function showState() {
  const all = status.conditions.map((t) => {
    const unready = !status.ready && (t.code === "draining" || t.code === "store");
    const [tone, word, text] = unready ? ["bad", "not ready", "Not ready"] : conditions[t.code];
    return { tone, word, text, since: Date.parse(t.since), why: t.detail, errors: t.errors };
  });
  health(all[0]?.tone || "good", all[0]?.word || "serving");
  if (status.read_only) all.push({ tone: "calm", text: "Without control.token_file this page only shows: nothing can be settled here." });
  notices(all);
}

function missed() {
  lost ??= new Date();
  gap();
  redraw();
  health("bad", "not reached");
  notices([{ tone: "bad", text: "The proxy has not responded since " + lost.toLocaleTimeString() + ". What is below is from before; the page asks again every two seconds." }]);
}

// look asks for everything once, and again after a while.
async function look() {
  clearTimeout(timer);
  let next;
  try {
    next = await call("GET", "/api/status");
  } catch (error) {
    if (error.status === 401) return;
    missed();
    timer = setTimeout(look, every);
    return;
  }
  lost = undefined;
  status = next;
  at("signin").hidden = true;
  at("open").hidden = false;
  at("lock").hidden = status.read_only;
  offerRoutes(status.routes);
  const all = showRoutes(at("routes"), status.routes, performance.now());
  show(all);
  try {
    // Listing goes through the store: not each time.
    if (looks++ % 2 === 0) unknown = await listKeys();
  } catch (error) {
    unknown = undefined;
    if (error.status === 401) return;
  }
  show(all);
  clearTimeout(timer);
  timer = setTimeout(look, every);
}

at("token-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  token = at("token").value.trim();
  if (token === "") {
    lock("Type the token.");
    return;
  }
  looks = 0;
  await look();
  if (token === "" || lost) return;
  at("token").value = "";
  at("lock").focus();
});
at("lock").addEventListener("click", () => location.reload()); // forgets all that was shown, too
startKeys({
  call,
  now,
  readOnly: () => status.read_only,
  routes: () => status.routes,
  again: () => { looks = 0; return look(); },
});
addEventListener("resize", redraw);
look();
