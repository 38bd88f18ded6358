// A SOAP service that stores each payment in PostgreSQL. See type service for its gate.
const fs = require("node:fs");
const http = require("node:http");
const { setTimeout } = require("node:timers/promises");
const pg = require("pg");
const soap = require("soap");

const pool = new pg.Pool({ connectionString: process.env.DATABASE });
pool.on("error", () => {});

async function gate(order) {
  fs.appendFileSync("arrivals", order + "\n");
  while (fs.existsSync("closed")) await setTimeout(20);
}

const fault = (faultcode, faultstring) => ({ Fault: { faultcode, faultstring, statusCode: 500 } });

async function pay({ orderNo, amount }, _, headers) {
  const password = headers?.Security?.UsernameToken?.Password;
  if (process.env.AUTH === "wsse" && (password?.$value ?? password) !== "secret") throw fault("soap:Client", "login failed");
  try {
    if (orderNo.includes("early")) await gate(orderNo);
    await pool.query("INSERT INTO payments VALUES ($1, $2)", [orderNo, amount]);
    if (orderNo.includes("late")) await gate(orderNo);
    return { receipt: (await pool.query("SELECT gen_random_uuid() AS id")).rows[0].id };
  } catch (error) {
    throw fault("soap:Server", error.message);
  }
}

// Like Kerberos, "negotiate" accepts each token only once.
const usedTokens = new Set();
function isLoggedIn({ method, url, headers: { authorization = "" } }) {
  switch (process.env.AUTH) {
    case "basic":
      return method !== "POST" || authorization === "Basic " + btoa("ann:secret");
    case "negotiate":
      return url === "/health" || (authorization.startsWith("Negotiate secret.") && !usedTokens.has(authorization) && usedTokens.add(authorization));
    default:
      return true;
  }
}

const erp = http.createServer((req, res) => pool.query("SELECT 1").then(() => res.end(), () => res.writeHead(503).end()));
soap.listen(erp, "/soap", { ERP: { Payments: { pay } } }, fs.readFileSync(__dirname + "/erp.wsdl", "utf8"), () => {
  http.createServer((req, res) => {
    if (!isLoggedIn(req)) {
      return req.resume().on("end", () => res.writeHead(401, { "WWW-Authenticate": `${process.env.AUTH} realm="erp"` }).end());
    }
    erp.emit("request", req, res);
  }).listen(Number(process.env.PORT), "127.0.0.1");
});
