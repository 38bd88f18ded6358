"""The rest of the application around the documented handler. Each pair of new transfers deadlocks."""

import itertools
import os
import threading
from contextlib import closing

import psycopg2.errors
from flask import Flask, request

app = Flask(__name__)
DATABASE_URL = os.environ["DATABASE_URL"]
attempts, seen, both_locked = itertools.count(), set(), threading.Barrier(2)


def move_money(db, form):
    attempt, cursor = next(attempts), db.cursor()
    cursor.execute("INSERT INTO transfers VALUES (%s)", ["item=" + form["item"]])
    cursor.execute("UPDATE accounts SET balance = balance - 1 WHERE id = %s", [attempt % 2])
    if form["item"] not in seen:
        seen.add(form["item"])
        both_locked.wait()
    cursor.execute("UPDATE accounts SET balance = balance + 1 WHERE id <> %s", [attempt % 2])


exec(os.environ["HANDLER"])
