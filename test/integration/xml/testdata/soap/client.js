// Pays with node's soap. See type client for its arguments and output.
const soap = require("soap");

const [url, password, amount, ...orders] = process.argv.slice(2);
for (const orderNo of orders) {
  soap.createClientAsync(__dirname + "/erp.wsdl", { endpoint: url }).then((client) => {
    client.setSecurity(process.env.AUTH === "basic"
      ? new soap.BasicAuthSecurity("ann", password)
      : new soap.WSSecurity("ann", password, { hasNonce: true }));
    return client.payAsync({ orderNo, amount });
  }).then(
    ([result]) => console.log(`${orderNo}\tok ${result.receipt}`),
    (error) => console.log(`${orderNo}\terror ${error.response?.status} ${JSON.stringify(error.body ?? error.message)}`),
  );
}
