// Sends a payment to the URL in its argument, and retries it with the same key.
// The function post also works in a browser.
import { randomUUID } from "node:crypto";

async function post(url, key, body, timeout = 1000, retryFor = 120_000) {
  const deadline = Date.now() + retryFor;
  for (let n = 0; ; n++) {
    let pause = 200 * 2 ** Math.min(n, 5);
    try {
      const response = await fetch(url, {
        method: "POST", body, signal: AbortSignal.timeout(timeout),
        headers: { "Content-Type": "application/json", "Idempotency-Key": key },
      });
      const should = response.headers.get("X-Should-Retry");
      const temporary = response.status === 429 || response.status >= 500 && !response.headers.has("X-Idempotent-Replay");
      const retry = should ? should === "true" : temporary;
      if (!retry || Date.now() > deadline) return response;
      pause = Math.max(pause, 1000 * Number(response.headers.get("Retry-After") ?? 0));
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await new Promise((resolve) => setTimeout(resolve, pause * (1 + Math.random() / 4)));
  }
}

const key = randomUUID(); // save it with the payment
const response = await post(process.argv[2], key, '{"amount": 1999}');
console.log(response.status, "replay:", response.headers.get("X-Idempotent-Replay"));
