// The form for recording the response of a request that was executed.

import { element, setText } from "./format.js";
import { confirmRecord } from "./resolve.js";

const mediaType = /^[\w!#$&^.+-]+\/([\w!#$&^.+-]+)\s*(;[ -~]*)?$/;

// syntaxError returns why body isn't valid for a media subtype, or "" if it is valid or the page
// can't tell.
function syntaxError(subtype, body) {
  if (/(^|\+)json$/i.test(subtype)) {
    try {
      JSON.parse(body);
    } catch (error) {
      return "The body is not valid JSON: " + error.message;
    }
  }
  const isXML = /(^|\+)xml$/i.test(subtype);
  if (isXML && new DOMParser().parseFromString(body, "application/xml").querySelector("parsererror")) {
    return "The body is not well-formed XML.";
  }
  return "";
}

// responseError returns why a response must not be recorded, or "".
function responseError({ status, type, body }) {
  if (!/^[2-5]\d\d$/.test(status)) return "The status must be a number between 200 and 599.";
  if (type === "") return body === "" ? "" : "Enter the Content-Type of the body.";

  const [, subtype, parameters = ""] = mediaType.exec(type) ?? [];
  if (!subtype) return "The Content-Type must be a media type, such as application/json.";
  if (status === "204" || status === "304") return body === "" ? "" : "A response with status " + status + " can't have a body.";
  if (body.trim() === "") return "The body is empty. Enter it, or clear the Content-Type to record a response without a body.";

  const charset = /charset="?([\w-]+)/i.exec(parameters)?.[1] ?? "utf-8";
  const isASCII = /^\p{ASCII}*$/u.test(body);
  if (!/^utf-?8$/i.test(charset) && !isASCII) return "The page records the body as UTF-8, but the Content-Type says " + charset + ".";
  return syntaxError(subtype, body);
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

// recordForm returns the form for key k. The result of its resolution is reported in box.
export function recordForm(k, hasIdentity, box) {
  const form = element("form");
  form.id = "record";
  const advice = hasIdentity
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
  form.append(error, element("button", "Record this response…", "main"));

  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const response = { status: status.value.trim(), type: type.value.trim(), body: body.value };
    const message = responseError(response);
    setText(error, message);
    if (!message) confirmRecord(k, response, box);
  });

  const details = element("details");
  details.append(element("summary", "Executed: record the response"), form);
  return details;
}
