"""Writes or reads a Delta table until it is killed: ``delta_ledger.py write|read ENDPOINT BUCKET``.

A batch is one commit with two data files, whose amounts add up to zero. The script prints the
number of batches after each commit or read. It exits if the table is broken.
"""

import itertools
import os
import re
import sys
import time

from arro3.core import Array, DataType, Table
from deltalake import DeltaTable, QueryBuilder, write_deltalake

ROLE, ENDPOINT, BUCKET = sys.argv[1:]
TABLE = f"s3://{BUCKET}/table"
OPTIONS = {
    "AWS_ENDPOINT_URL": ENDPOINT,
    "AWS_ACCESS_KEY_ID": os.environ["AWS_ACCESS_KEY_ID"],
    "AWS_SECRET_ACCESS_KEY": os.environ["AWS_SECRET_ACCESS_KEY"],
    "AWS_REGION": "us-east-1",
    "AWS_ALLOW_HTTP": "true",
    "aws_conditional_put": "etag",
}
OUTAGE = re.compile("HTTP error|503 Service Unavailable|500 Internal Server Error")
PAUSE_S = 0.3
CHECKPOINT_EVERY = 10


def despite_outages(step, *arguments):
    while True:
        time.sleep(PAUSE_S)
        try:
            return step(*arguments)
        except Exception as error:
            if not OUTAGE.search(str(error)):
                raise


def append(batch):
    columns = {"batch": [batch, batch], "side": [0, 1], "amount": [batch, -batch]}
    rows = Table.from_pydict({name: Array(one, DataType.int64()) for name, one in columns.items()})
    # An overwrite replaces all data files, so the log also has removals.
    mode = "append" if batch % CHECKPOINT_EVERY else "overwrite"
    write_deltalake(TABLE, rows, mode=mode, partition_by=["side"], storage_options=OPTIONS)
    if mode == "overwrite":
        DeltaTable(TABLE, storage_options=OPTIONS).create_checkpoint()


def read():
    query = QueryBuilder().register("ledger", DeltaTable(TABLE, storage_options=OPTIONS))
    rows = query.execute("select batch, amount from ledger").read_all()
    batches = set(rows["batch"].to_pylist())
    last = max(batches)
    assert sum(rows["amount"].to_pylist()) == 0, "the amounts do not add up to zero"
    assert batches == set(range(max(1, last - last % CHECKPOINT_EVERY), last + 1)), batches
    return last


for number in itertools.count(1):
    if ROLE == "write":
        despite_outages(append, number)
        print(number, flush=True)
    else:
        print(despite_outages(read), flush=True)
