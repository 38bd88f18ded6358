// Looking up and resolving a single key.

import { byId, element, relativeTime, requestDetails, setText, formatDuration } from "./format.js";
import { confirmExecuted, confirmRelease, record } from "./resolve.js";

const labels = { free: "no entry", in_progress: "in flight", unknown: "unknown", completed: "completed", unreadable: "unreadable" };
const tones = { free: "neutral", in_progress: "busy", unknown: "bad", completed: "good", unreadable: "bad" };

let proxy; // {call, now, readOnly, refresh}
let routes = []; // from GET /api/status
let latestCall; // the only lookup whose result may be shown

const hasIdentityFields = () => byId("identity").children.length > 0;

// describe returns a paragraph that explains the key's state.
function describe(k) {
  const p = element("p", "", "description");
  const when = k.since ? relativeTime(k.since, proxy.now()) : undefined;
  const by = k.instance ? " by " + k.instance : "";
  const left = k.ttl_left_seconds ? " for another " + formatDuration(k.ttl_left_seconds) : "";
  switch (k.state) {
    case "free":
      p.append("The store has no entry for this key_hash.");
      break;
    case "in_progress":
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
      if (k.error_if) p.append(" and matches error_if, so it counts as a 500");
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
  const advice = hasIdentityFields()
    ? "First check in your service that the item belongs to the client whose key you looked up, because a stranger can send "
      + "someone else's reference. Retries will receive this response. If you can't confirm the owner, choose “Executed, response lost” instead."
    : "This route has no identity, so anyone who repeats the request with this key can receive the response. "
      + "Unless all of the route's clients may see it, choose “Executed, response lost” instead.";
  form.append(element("p", advice, "note"));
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

// showFound shows a key and the ways to resolve it. A response can be recorded only if the key was
// looked up byClient, because a hash doesn't show who would receive that response.
function showFound(k, { note, byClient } = {}) {
  const line = element("div", "", "line");
  const pill = element("span", labels[k.state] || k.state, "pill");
  pill.dataset.tone = k.error_if ? "warn" : tones[k.state] || "neutral";
  line.append(pill, element("strong", k.route || ""));
  const parts = [line, describe(k), requestDetails(k), element("p", k.key_hash, "hash")];
  if (k.key_source) line.append(element("span", "from " + k.key_source, "note"));
  if (note) parts.unshift(element("p", note, "done"));
  const held = k.state === "unknown" || k.state === "in_progress";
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
    const advice = "To record a response, check in your service which client owns the item, and look up the key by its value and that client. "
      + "A hash doesn't show who sent the request. If you can't look it up that way, as on a route that uses JWTs or fingerprints, "
      + "mark it as executed with “Executed, response lost”.";
    parts.push(byClient ? recordForm(k) : element("p", advice, "note"), executed);
  }
  const raw = element("details");
  raw.append(element("summary", "Raw JSON"), element("pre", JSON.stringify(k, null, 2)));
  byId("found").replaceChildren(...parts, raw);
}

const get = (hash) => proxy.call("GET", "/api/keys/" + encodeURIComponent(hash));

// showResolved fetches and shows a key after it was resolved.
async function showResolved(k, note) {
  showFound(await get(k.key_hash), { note });
  byId("found").focus();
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
      const button = element("button", "From " + k.key_source + ": " + labels[k.state], "choice");
      button.addEventListener("click", () => find(k.key_hash, byClient));
      return button;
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
  latestCall = undefined;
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
  if (reason) box.replaceChildren(element("p", reason.message, "error"));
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
    lookUp(get(byId("hash").value.trim()), showFound);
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
