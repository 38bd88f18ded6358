// Reports of what a resolution has done. A success clears itself, and a warning stays until the
// operator dismisses it.

import { element, requestLine, setText } from "./format.js";

const successTime = 15000; // milliseconds

// keyItem names a key, followed by a remark about it.
function keyItem({ key, remark }) {
  const li = element("li");
  const name = key.reference || requestLine(key);
  if (name) li.append(element("bdi", name), " ");
  li.append(element("code", key.key_hash));
  if (remark) li.append(": " + remark);
  return li;
}

// newReport adds a report to box, in place of any earlier success, and moves the focus to it.
export function newReport(box) {
  const notice = element("div", "", "notice report");
  const text = element("p");
  const list = element("ul");
  list.tabIndex = 0;
  list.ariaLabel = "Keys";
  const dismiss = element("button", "Dismiss");
  dismiss.type = "button";
  notice.append(text, dismiss, list);

  const remove = () => {
    if (notice.contains(document.activeElement)) box.focus({ preventScroll: true });
    notice.remove();
  };
  dismiss.addEventListener("click", remove);
  for (const old of box.querySelectorAll("[data-tone=good]")) old.remove();
  box.prepend(notice);

  let shownItems;
  return {
    isShown: () => notice.isConnected,

    // show sets the report's content. Each item is {key, remark}.
    show(tone, message, items) {
      const isFirst = !notice.dataset.tone;
      notice.dataset.tone = tone;
      setText(text, message);
      const content = JSON.stringify(items.map(({ key, remark }) => [key.key_hash, remark]));
      if (content !== shownItems) list.replaceChildren(...items.map(keyItem));
      shownItems = content;

      if (isFirst) box.focus();
      if (tone === "good") setTimeout(remove, successTime);
    },
  };
}
