// Reports of what has happened to keys. Each stays until the operator dismisses it.

import { element, requestLine, setText } from "./format.js";

const nameOf = (key) => key.reference || requestLine(key);

// keyItem names a key, followed by a remark about it.
function keyItem({ key, remark }) {
  const li = element("li");
  const name = nameOf(key);
  if (name) li.append(element("bdi", name), " ");
  li.append(element("code", key.key_hash));
  if (remark) li.append(": " + remark);
  return li;
}

// keyLine returns an item as a row for a spreadsheet. Clients choose the names, so an apostrophe keeps
// one from becoming a formula, as in the CSV export.
const keyLine = ({ key, remark }) => [nameOf(key), key.key_hash, remark ?? ""]
  .map((text) => text.replace(/^(?=\s*[=+\-@"])/, "'")).join("\t").trimEnd();

// copy puts text on the clipboard, and reports whether that worked. Unlike navigator.clipboard, it
// works without HTTPS. Some browsers need a selection for that, so it selects source.
function copy(text, source) {
  const setData = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  getSelection().selectAllChildren(source);
  document.addEventListener("copy", setData);
  const copied = document.execCommand("copy");
  document.removeEventListener("copy", setData);
  if (copied) getSelection().removeAllRanges();
  return copied;
}

// newReport adds a report to box, above any earlier ones.
export function newReport(box, { takesFocus = true } = {}) {
  const notice = element("div", "", "notice report");
  const text = element("p");
  const list = element("ul");
  list.tabIndex = 0;
  list.ariaLabel = "Keys";
  const dismiss = element("button", "Dismiss");
  const copyButton = element("button", "Copy", "copy");
  notice.append(text, dismiss, copyButton, list);
  box.prepend(notice);

  let lines;
  dismiss.addEventListener("click", () => {
    box.focus({ preventScroll: true });
    notice.remove();
  });
  copyButton.addEventListener("click", () => setText(copyButton, copy(lines, list) ? "Copied" : "Copy failed"));

  return {
    isShown: () => notice.isConnected,

    // show sets the report's content. Each item is {key, remark}.
    show(tone, message, items) {
      const isFirst = !notice.dataset.tone;
      notice.dataset.tone = tone;
      setText(text, message);
      const content = items.map(keyLine).join("\n");
      if (content !== lines) {
        list.replaceChildren(...items.map(keyItem));
        setText(copyButton, "Copy");
      }
      lines = content;
      copyButton.hidden = items.length === 0;

      if (isFirst && takesFocus) box.focus();
    },
  };
}
