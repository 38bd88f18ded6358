// Sends one payment with axios, loses its first response, and retries.
import { randomUUID } from "node:crypto";
import axios from "axios";
import axiosRetry from "axios-retry";

axios.interceptors.request.use((config) => {
  config.headers.set("Idempotency-Key", randomUUID(), process.env.OVERWRITE === "true");
  return config;
});
axiosRetry(axios, { retries: 1, retryCondition: () => true });
let responses = 0;
await axios.post(process.env.URL, {}, { proxy: false, validateStatus: (status) => ++responses > 1 && status === 201 });
