// The test API on Express. app_test.go describes the endpoints.
const crypto = require('crypto');
const express = require('express');
const fs = require('fs');

const sha256 = (body) => crypto.createHash('sha256').update(body ?? '').digest('hex');
const list = (value) => [].concat(value ?? []);

function execute(req) {
  fs.appendFileSync(`${process.env.EXECUTIONS}/${req.get('X-Run')}`, `${req.method} ${req.path}\n`);
}

function scripted({ query, url }, res) {
  const body = 'x'.repeat(query.size ?? 0);
  res.status(Number(query.status));
  for (const field of list(query.header)) res.append(...field.split(/:(.*)/, 2));
  if (query.origin) res.location(query.origin + url);
  if (!query.stream) return res.send(body);
  res.write(body.slice(0, body.length / 2), () =>
    query.stream === 'abort' ? res.destroy() : res.end(body.slice(body.length / 2)));
}

function pay(req, res) {
  execute(req);
  res.status(201).json({
    url: req.get('Host') + req.originalUrl,
    body: sha256(req.body),
    headers: list(req.query.echo).map((name) => req.get(name)),
  });
}

const app = express();
app.enable('strict routing');
app.use('/static', express.static('.'));
app.post('/orders', express.json(), (req, res) => {
  execute(req);
  res.status(201).json(req.body);
});
app.use(express.raw({ type: () => true, limit: '16mb' }));
app.all('/payments', (req, res) => res.redirect(308, req.url.replace('/payments', '/payments/')));
app.all(/^\/payments\//, pay);
app.all('/respond', (req, res) => {
  execute(req);
  scripted(req, res);
});
app.all('/require', (req, res) => {
  const [name, value] = req.query.field.split(/:(.*)/, 2);
  (req.get(name)?.includes(value) ? pay : scripted)(req, res);
});
app.post('/upload', async (req, res) => {
  const form = await new Response(req.body, { headers: { 'Content-Type': req.get('Content-Type') } }).formData();
  const file = form.get('file');
  execute(req);
  res.status(201).json([file.name, sha256(Buffer.from(await file.arrayBuffer()))]);
});
app.post('/crash', (req) => {
  execute(req);
  throw new Error('crash');
});
app.listen({ fd: 3 });
