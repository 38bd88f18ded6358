// An Apollo server that accepts batches. Its placeOrder mutation reports each execution to LEDGER.
import { ApolloServer } from "@apollo/server";
import { startStandaloneServer } from "@apollo/server/standalone";

const server = new ApolloServer({
  allowBatchedHttpRequests: true,
  typeDefs: "type Query { ready: Boolean } type Mutation { placeOrder(orderId: ID!): String }",
  resolvers: { Mutation: { placeOrder: async () => (await fetch(process.env.LEDGER, { method: "POST" })).text() } },
});
await startStandaloneServer(server, { listen: { host: "127.0.0.1", port: Number(process.env.PORT) } });
