"""A site that keeps its session in a cookie, and renews it in each response, as Rails and Laravel do."""
import sys

from flask import Flask, session

app = Flask(__name__)
app.secret_key = "test"
executions = 0

PAGE = """<!doctype html><link rel=icon href=data:,><script>
navigator.serviceWorker.register('/worker.js')
const get = path => fetch(path).then(r => r.text())
const loseResponse = path => fetch(path, {method: 'POST', headers: {'Idempotency-Key': crypto.randomUUID()}})
const sendQueue = () => {
  document.cookie = '_ga=' + Math.random()
  return get('/send-queue')
}
document.cookie = '_ga=0'
</script>"""

WORKER = """
const queue = []
addEventListener('activate', e => e.waitUntil(clients.claim()))
addEventListener('fetch', e => {
  if (e.request.method == 'POST') {
    queue.push(e.request.clone())
    e.respondWith(fetch(e.request, {headers: [...e.request.headers, ['X-Lose-Response', '1']]}))
  } else if (e.request.url.endsWith('/send-queue')) {
    e.respondWith(fetch(queue.pop()).then(r => new Response(r.headers.has('X-Idempotent-Replay') ? 'replayed' : 'fresh')))
  }
})
"""


@app.get("/")
def page():
    return PAGE


@app.get("/worker.js")
def worker():
    return WORKER, {"Content-Type": "text/javascript"}


@app.post("/api/<action>")
def api(action):
    global executions
    executions += 1
    if action == "login":
        session["user"] = "alice"
    elif action == "cart":
        session["items"] = session.get("items", 0) + 1
    else:
        session.clear()
    return "ok"


@app.get("/signout")
def signout():
    session.clear()
    return "ok"


@app.get("/me")
def me():
    return f"{session.get('user', 'guest')} {session.get('items', 0)}"


@app.get("/executions")
def count():
    return str(executions)


host, port = sys.argv[1].split(":")
app.run(host, int(port))
