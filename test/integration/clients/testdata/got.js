const fs = require('fs');
const { default: got } = require('got');

async function main([url, ...args]) {
  const client = got.extend({
    retry: { limit: 5, methods: ['POST'] },
    timeout: { request: 1000 * (process.env.TIMEOUT_SECONDS ?? 60) },
  });
  for (let i = 0; i < args.length; i += 2) {
    const headers = { 'Idempotency-Key': args[i] };
    let content = { form: { item: args[i + 1] } };
    if (args[i + 1].includes('/')) {
      const form = new FormData();
      form.append('file', new Blob([fs.readFileSync(args[i + 1])]), 'file');
      const encoded = new Response(form); // got would stream the form, and it can't resend a stream
      headers['Content-Type'] = encoded.headers.get('Content-Type');
      content = { body: Buffer.from(await encoded.arrayBuffer()) };
    }
    const res = await client.post(url, { headers, ...content }).catch((error) => error.response);
    console.log(res?.statusCode ?? 'error', res?.headers['x-idempotent-replay'] ?? '');
  }
}
main(process.argv.slice(2));
