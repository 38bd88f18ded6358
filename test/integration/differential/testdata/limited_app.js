// An Express service behind one gateway. It allows 10 orders per address, and responds with the address.
const express = require('express');

const orders = new Map();
const app = express();
app.set('trust proxy', 1);
app.use('/static', express.static('.'));
app.post('/orders', (req, res) => {
  orders.set(req.ip, (orders.get(req.ip) ?? 0) + 1);
  res.status(orders.get(req.ip) > 10 ? 429 : 200).send(req.ip);
});
app.listen({ fd: 3 });
