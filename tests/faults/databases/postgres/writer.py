"""Usage: writer.py DIRECTORY HOST..

Inserts rows through a connection pool for each host, and appends the key and the time of each acknowledged
row to DIRECTORY/HOST.NODE. Like most applications, it has no timeouts, and replaces only broken connections.
"""

import os
import sys
import threading
import time
import uuid

import psycopg2.pool


def insert(pool, key):
    connection = pool.getconn()
    try:
        connection.autocommit = True
        connection.cursor().execute("insert into writes values (%s)", [key])
    finally:
        pool.putconn(connection)


def write(directory, host):
    ledger = open(f"{directory}/{host}.{os.environ['MINIJOB_NODE_NAME']}", "a", buffering=1)
    pool = None
    while True:
        key = uuid.uuid4().hex
        try:
            pool = pool or psycopg2.pool.SimpleConnectionPool(1, 1, host=host, user="postgres")
            insert(pool, key)
            ledger.write(f"{key} {time.time()}\n")
        except psycopg2.Error as error:
            print(host, str(error).strip(), flush=True)
        time.sleep(0.1)


for name in sys.argv[2:]:
    threading.Thread(target=write, args=(sys.argv[1], name)).start()
