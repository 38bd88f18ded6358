// Calls order and track concurrently through the link named LINK, and then retries both.
import * as trpc from "@trpc/client";

const link = trpc[process.env.LINK]({ url: process.env.URL, headers: { "Idempotency-Key": process.env.KEY } });
const client = trpc.createTRPCClient({ links: [link] });
for (let attempt = 0; attempt < 2; attempt++) {
  await Promise.all([client.order.mutate(), client.track.mutate()]);
}
