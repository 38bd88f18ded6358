// A tRPC server whose order mutation reports each execution to LEDGER.
import { initTRPC } from "@trpc/server";
import { createHTTPServer } from "@trpc/server/adapters/standalone";

const t = initTRPC.create();
const router = t.router({
  order: t.procedure.mutation(async () => (await fetch(process.env.LEDGER, { method: "POST" })).json()),
  track: t.procedure.mutation(() => "tracked"),
});
createHTTPServer({ router }).listen(Number(process.env.PORT), "127.0.0.1");
