// Looking up and resolving a single key.

import { correctErrors } from "./errors.js";
import { byId, clockTime, element, isDecline, recordedError, relativeTime, requestDetails, sameVersion, setText, formatDuration } from "./format.js";
import { recordForm } from "./record.js";
import { confirmExecuted, confirmRelease } from "./resolve.js";
import { describeCause } from "./routes.js";

const readTimeout = 15000; // milliseconds
const labels = { free: "no entry", in_progress: "in flight", unknown: "unknown", completed: "completed", unreadable: "unreadable" };
const tones = { free: "neutral", in_progress: "busy", unknown: "bad", completed: "good", unreadable: "bad" };

let proxy; // {call, now, readOnly, refresh}
let routes = []; // from GET /api/status
let latestCall; // the only lookup whose result may be shown
let shown; // {key, byClient, description, staleNote, reading} of the key that the panel follows

const labelOf = (k) => (isDecline(k) ? "declined" : recordedError(k) ? "error" : labels[k.state] || k.state);

const hasIdentityFields = () => byId("identity").children.length > 0;

// describe returns a paragraph that explains the key's state.
function describe(k) {
  const p = element("p", "", "description");
  p.ariaLive = "off"; // its times change with every poll
  const when = k.since ? relativeTime(k.since, proxy.now()) : undefined;
  const by = k.instance ? " by " + k.instance : "";
  const left = k.ttl_left_seconds ? " for another " + formatDuration(k.ttl_left_seconds) : "";
  switch (k.state) {
    case "free":
      p.append("The store has no entry for this key_hash. The next request with this key will be executed.");
      break;
    case "in_progress":
      p.append("Being executed" + by);
      if (when) p.append(", claimed ", when);
      p.append(". Its lease is renewed while the request runs and has " + formatDuration(k.lease_left_seconds || 0) + " left.");
      break;
    case "unknown":
      p.append("The request may or may not have been executed" + (k.cause ? ". Its cause is " + describeCause(k) : ""));
      if (when) p.append(". The key was claimed ", when, by);
      p.append(". Retries are rejected" + left + ", or until the key is resolved.");
      break;
    case "completed":
      p.append(k.status ? "Its response has status " + k.status : "The request was executed");
      if (k.error_if) p.append(" but reports an error, so it counts as a 500");
      if (when) p.append(", recorded ", when);
      p.append(k.response_not_stored ? ". The response was not stored" + (k.cause ? " (" + k.cause + ")" : "") + ", so retries are rejected" + left + "." : ". It is replayed to retries" + left + ".");
      if (recordedError(k)) p.append(" The request may have taken effect despite the error.");
      break;
    default:
      p.append("This instance cannot read the stored entry. Requests with this key are rejected.");
  }
  return p;
}

function button(text, cls, onClick) {
  const b = element("button", text, cls);
  b.type = "button";
  b.addEventListener("click", onClick);
  return b;
}

// actions returns the ways to resolve a key. A response can be recorded only if the key was looked
// up byClient, because a hash doesn't show who would receive that response.
function actions(k, byClient) {
  const failed = k.state === "unknown" || recordedError(k) !== "";
  if (!failed && k.state !== "in_progress") return [];
  if (proxy.readOnly()) return [element("p", "Set control.token_file to resolve this key here.", "note")];

  const box = byId("found-result");
  const release = button(failed ? "Not executed: release the key…" : "Release the key…", "danger", () => confirmRelease([k], box));
  if (!failed) return [release];
  const executed = button("Executed, response lost…", "", () => confirmExecuted([k], box));
  if (recordedError(k)) return [release, executed];

  const advice = "To record a response, check in your service which client owns the item, and look up the key by its value and that client. "
    + "A hash doesn't show who sent the request. If you can't look it up that way, as on a route that uses JWTs or fingerprints, "
    + "mark it as executed with “Executed, response lost”.";
  return [release, byClient ? recordForm(k, hasIdentityFields(), box) : element("p", advice, "note"), executed];
}

// showFound shows a key and the ways to resolve it. If the panel showed another version of the key,
// that is previous.
function showFound(k, { byClient, previous } = {}) {
  shown = { key: k, byClient, description: describe(k), staleNote: element("p", "", "error") };
  correctErrors(k);

  const line = element("div", "", "line");
  const pill = element("span", labelOf(k), "pill");
  pill.dataset.tone = isDecline(k) ? "neutral" : recordedError(k) ? "bad" : tones[k.state] || "neutral";
  line.append(pill, element("strong", k.route || ""));
  if (k.key_source) line.append(element("span", "from " + k.key_source, "note"));
  if (previous) {
    const change = element("span", "changed from “" + labelOf(previous) + "”, seen ", "note");
    change.append(clockTime(new Date(proxy.now()).toISOString()));
    line.append(change);
  }

  const raw = element("details");
  raw.append(element("summary", "Raw JSON"), element("pre", JSON.stringify(k, null, 2)));
  const box = byId("found");
  const hadFocus = box.contains(document.activeElement);
  box.replaceChildren(line, shown.staleNote, shown.description, requestDetails(k), element("p", k.key_hash, "hash"), ...actions(k, byClient), raw);
  if (hadFocus) box.focus({ preventScroll: true });
}

const get = (hash, signal) => proxy.call("GET", "/api/keys/" + encodeURIComponent(hash), undefined, signal);

// followKey reads the panel's key again. It rebuilds the panel only if the key has changed, which
// preserves a response that the operator is entering.
export async function followKey() {
  const panel = shown;
  if (!panel || panel.reading) return;
  panel.reading = true;
  const [{ value: k, reason }] = await Promise.allSettled([get(panel.key.key_hash, AbortSignal.timeout(readTimeout))]);
  panel.reading = false;
  if (panel !== shown) return;

  setText(panel.staleNote, reason ? "These details may be out of date. " + reason.message : "");
  if (reason) return;
  if (!sameVersion(panel.key, k)) {
    showFound(k, { byClient: panel.byClient, previous: panel.key });
    return;
  }
  const description = describe(k);
  if (description.textContent !== panel.description.textContent) panel.description.replaceChildren(...description.childNodes);
}

// showMatches shows the result of a lookup by key. If the value is ambiguous, the operator must choose.
function showMatches({ keys, ambiguous }, byClient) {
  const box = byId("found");
  if (keys.length === 1 && !ambiguous) {
    showFound(keys[0], { byClient });
  } else if (keys.length === 0) {
    box.replaceChildren(element("strong", "No entry for this key and identity"), element("p",
      "This does not prove that the request was never executed. A typo, another route or identity, and an expired key give the same result. "
      + "Keys derived from a fingerprint or from several values cannot be found this way.", "description"));
  } else {
    const title = keys.length > 1 ? "This value matches several keys" : "This route has more than one key source. Is this the key you mean?";
    box.replaceChildren(element("strong", title), ...keys.map((k) => {
      return button("From " + k.key_source + ": " + labelOf(k), "choice", () => find(k.key_hash, byClient));
    }));
  }
}

// showIdentityFields shows an input for each header that identifies the selected route's clients.
function showIdentityFields() {
  const names = routes.find((r) => r.name === byId("key-route").value)?.identity_headers || [];
  if (byId("identity").dataset.names === names.join()) return; // preserves the entered values
  byId("identity").dataset.names = names.join();
  byId("identity").replaceChildren(...names.map((name) => {
    const label = element("label", name + " header ");
    label.append(Object.assign(element("input"), { name, autocomplete: "off", autocapitalize: "off", spellcheck: false }));
    return label;
  }));
}

// setLookupRoutes sets the routes that the lookup form offers.
export function setLookupRoutes(all) {
  const select = byId("key-route");
  const names = (list) => JSON.stringify(list.map((r) => r.name));
  if (names(all) !== names(routes)) select.replaceChildren(...all.map((r) => new Option(r.name, r.name, false, r.name === select.value)));
  routes = all;
  showIdentityFields();
}

// clearResult removes the result, and discards that of any lookup in progress.
function clearResult() {
  latestCall = shown = undefined;
  byId("found").replaceChildren();
  byId("found").removeAttribute("aria-busy");
}

// lookUp waits for an API call, and passes its result to show or shows its error. If the call has
// been superseded, it shows nothing and returns false.
async function lookUp(call, show) {
  const box = byId("found");
  box.setAttribute("aria-busy", "true");
  latestCall = call;
  const [{ value, reason }] = await Promise.allSettled([call]);
  if (call !== latestCall) return false;
  shown = undefined;
  if (reason?.status === 401) box.replaceChildren(); // the sign-in form reports this
  else if (reason) box.replaceChildren(element("p", reason.message, "error"));
  else show(value);
  box.removeAttribute("aria-busy");
  return true;
}

// find looks up a key by its hash and focuses the result.
export async function find(hash, byClient) {
  byId("hash").value = hash;
  if (await lookUp(get(hash), (k) => showFound(k, { byClient }))) byId("found").focus();
}

// initLookup registers the event handlers of the lookup forms.
export function initLookup(p) {
  proxy = p;
  byId("by-hash").addEventListener("submit", (event) => {
    event.preventDefault();
    const hash = byId("hash").value.trim().replace(/^'/, ""); // an export can put an apostrophe before a hash
    lookUp(get(hash), showFound);
  });
  byId("key-route").addEventListener("change", showIdentityFields);
  byId("by-key").addEventListener("input", clearResult); // the result belongs to the previous key and client
  byId("by-key").addEventListener("submit", (event) => {
    event.preventDefault();
    const headers = [...byId("identity").querySelectorAll("input")].map((input) => [input.name, input.value.trim()]).filter(([, value]) => value);
    const body = { route: byId("key-route").value, key: byId("key").value.trim(), headers: Object.fromEntries(headers) };
    const byClient = headers.length > 0 || !hasIdentityFields(); // without an identity, there is no client to name, and recordForm warns
    lookUp(proxy.call("POST", "/api/lookup", body), (result) => showMatches(result, byClient));
  });
}
