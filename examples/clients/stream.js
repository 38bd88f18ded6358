// Shows an LLM's response in a browser. fetch-event-source retries with the same key and body, and
// sends Last-Event-ID. See docs/guides/protocols.md#llm-streams.
import { fetchEventSource } from "@microsoft/fetch-event-source";

const shown = document.querySelector("#response");
await fetchEventSource("/v1/chat/completions", {
  method: "POST",
  headers: { "Content-Type": "application/json", "Idempotency-Key": crypto.randomUUID() },
  body: JSON.stringify({ model: "gpt-5", stream: true, messages: [{ role: "user", content: "Why is the sky blue?" }] }),
  onmessage({ id, data }) {
    if (id.endsWith("-1")) shown.textContent = ""; // the first event of a new response
    if (data.startsWith("{")) shown.textContent += JSON.parse(data).choices[0]?.delta.content ?? "";
  },
});
