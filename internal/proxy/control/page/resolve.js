// Resolving keys: the confirmation dialog and the API calls.

import { byId, count, setText } from "./format.js";
import { forget } from "./scan.js";

let proxy; // {call, refresh}
let pending; // {keys, onDone} of the open dialog

const keyRef = (k) => ({ key_hash: k.key_hash, since: k.since });

// record stores the response that retries with key k will receive.
export async function record(k, response) {
  await proxy.call("POST", "/api/keys/resolve", { keys: [keyRef(k)], response });
  forget([k]);
}

// confirmFree asks for confirmation, frees the keys and calls onDone with a summary.
export function confirmFree(keys, onDone) {
  pending = { keys, onDone };
  const one = keys.length === 1;
  const what = one ? "this key" : count(keys.length) + " keys";
  setText(byId("confirm-title"), "Free " + what + "?");
  setText(byId("confirm-text"), keys[0].state === "in-progress"
    ? "A request with this key is in flight. If you free the key, a retry can run concurrently, and the operation would be executed twice. Free it only if you know that the first request has no effect."
    : (one ? "The next request with this key will be executed. Check the upstream first: the original request" : "The next request with each key will be executed. Check the upstream first: each original request")
      + " may have been executed even after a 502, or may still be running even after a 504.");
  setText(byId("confirm-hash"), one ? keys[0].key_hash : "");
  setText(byId("confirm-yes"), "Free " + (one ? "it" : what));
  setText(byId("confirm-error"), "");
  byId("confirm").showModal();
}

async function free() {
  const { keys, onDone } = pending;
  const yes = byId("confirm-yes");
  yes.disabled = true;
  try {
    const force = keys[0].state === "in-progress" ? { force: true } : {};
    const done = await proxy.call("POST", "/api/keys/resolve", { keys: keys.map(keyRef), not_executed: true, ...force });
    byId("confirm").close();
    forget(keys);
    const skipped = done.kept.length;
    await onDone((done.resolved === 1 ? "Freed 1 key. Its next request will be executed." : "Freed " + count(done.resolved) + " keys. Their next requests will be executed.")
      + (skipped ? " " + count(skipped) + (skipped === 1 ? " had changed and was skipped." : " had changed and were skipped.") : ""));
  } catch (error) {
    setText(byId("confirm-error"), error.message);
  }
  yes.disabled = false;
  await proxy.refresh();
}

// initResolve registers the event handlers of the confirmation dialog.
export function initResolve(p) {
  proxy = p;
  byId("confirm-no").addEventListener("click", () => byId("confirm").close());
  byId("confirm-yes").addEventListener("click", free);
}
