// The confirmation dialog.

import { guardButton } from "./clicks.js";
import { byId, element, requestDetails, setText } from "./format.js";
import { sharedNote } from "./references.js";

let question; // the argument of ask, with a waiting flag while its submit runs
let holdConfirmation; // see guardButton

function keyItem(k) {
  const li = element("li");
  li.append(element("span", k.reference ? sharedNote(k) : "No reference", "shared"), requestDetails(k), element("p", k.key_hash, "hash"));
  return li;
}

function showOptional(id, text) {
  byId(id).hidden = !text;
  setText(byId(id), text || "");
}

function showWaiting(waiting) {
  question.waiting = waiting;
  if (waiting) byId("confirm-no").focus(); // a disabled button would lose the focus
  byId("confirm-yes").disabled = waiting;
  setText(byId("confirm-no"), waiting ? "Stop waiting" : "Cancel");
  showOptional("confirm-waiting", waiting && "Waiting for the proxy. The request has been sent, and can't be canceled.");
}

// ask opens the dialog. If the operator confirms, it calls submit with a function that closes the
// dialog. If submit throws, the dialog stays open and shows the error. If the operator closes the
// dialog while submit is running, abandon is called.
//
// The other fields are what the dialog shows: title, text, button, keys, the warnings declines,
// unlisted and hidden, and the preview of a response.
export function ask(q) {
  const { keys = [] } = q;
  question = q;
  setText(byId("confirm-title"), q.title);
  setText(byId("confirm-text"), q.text);
  byId("confirm-request").replaceChildren(...keys.map(keyItem));
  byId("confirm-request").hidden = keys.length === 0;
  byId("confirm-shared").hidden = !keys.some(sharedNote);
  showOptional("confirm-declines", q.declines);
  showOptional("confirm-unlisted", q.unlisted);
  showOptional("confirm-hidden", q.hidden);
  showOptional("confirm-response", q.preview);
  setText(byId("confirm-yes"), q.button);
  setText(byId("confirm-error"), "");
  showWaiting(false);

  const dialog = byId("confirm");
  dialog.showModal();
  if (dialog.scrollHeight > dialog.clientHeight) { // the focus on Cancel has scrolled past the warnings
    byId("confirm-title").focus();
    dialog.scrollTop = 0;
  }
  holdConfirmation();
}

async function confirm() {
  const q = question;
  const isShown = () => q === question && byId("confirm").open;
  setText(byId("confirm-error"), "");
  showWaiting(true);
  try {
    await q.submit(() => {
      q.waiting = false;
      if (isShown()) byId("confirm").close();
    });
  } catch (error) {
    if (!isShown()) return;
    showWaiting(false);
    setText(byId("confirm-error"), error.message);
  }
}

// initDialog registers the dialog's event handlers.
export function initDialog() {
  byId("confirm-no").addEventListener("click", () => byId("confirm").close());
  holdConfirmation = guardButton(byId("confirm-yes"), confirm);
  byId("confirm").addEventListener("close", () => {
    if (question.waiting) question.abandon?.();
  });
}
