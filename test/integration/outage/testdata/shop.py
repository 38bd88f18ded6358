"""A payments API that keeps its records in PostgreSQL."""

import os
import time
from contextlib import closing

import psycopg2
from flask import Flask, request

app = Flask(__name__)


def execute(sql, *args):
    with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as db, db, db.cursor() as cursor:
        cursor.execute(sql, args)


@app.post("/pay")
def pay():
    execute("INSERT INTO payments VALUES (%s)", request.form["item"])
    return "paid", 201


@app.post("/crash")
def crash():
    os._exit(1)


@app.get("/health")
def health():
    execute("SELECT 1")
    return "ok"


@app.get("/")
def home():
    time.sleep(12)  # longer than the proxy waits for a probe
    return "welcome"
