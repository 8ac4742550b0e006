"""pyiceberg: appends to and reads a table in SOS whose Iceberg catalog is a local SQLite file."""

import boto3
import pyarrow as pa
import pyiceberg
import table_policies
from botocore.config import Config
from common import ACCESS_KEY, BUCKET, ENDPOINT, SECRET_KEY, WORK, check
from pyiceberg.catalog.sql import SqlCatalog

boto3.client("s3", endpoint_url=ENDPOINT, region_name="us-east-1").create_bucket(Bucket=BUCKET)
catalog = SqlCatalog(
    "test",
    **{
        "uri": f"sqlite:///{WORK}/iceberg.db",
        "warehouse": f"s3://{BUCKET}/warehouse",
        "s3.endpoint": ENDPOINT,
        "s3.access-key-id": ACCESS_KEY,
        "s3.secret-access-key": SECRET_KEY,
        "s3.region": "us-east-1",
    },
)
catalog.create_namespace("ns")
rows = pa.table({"n": list(range(1000)), "s": [f"row {n}" for n in range(1000)]})
table = catalog.create_table("ns.t", schema=rows.schema)
for _ in range(4):
    table.append(rows)
check(catalog.load_table("ns.t").scan().to_arrow().num_rows == 4000, "rows of four appends")
check(len(catalog.load_table("ns.t").history()) == 4, "four snapshots")

# A REST catalog would call AssumeRole like this, and pass the credentials to the client.
catalog.create_table("ns.t2", schema=rows.schema)
config = Config(parameter_validation=False)  # boto3 would insist on a RoleArn.
sts = boto3.client("sts", endpoint_url=ENDPOINT, region_name="us-east-1", config=config)
location = table.location().removeprefix(f"s3://{BUCKET}/")
for count, shape in ((5000, table_policies.lakekeeper), (6000, table_policies.polaris)):
    keys = sts.assume_role(RoleSessionName="iceberg", Policy=shape(BUCKET, location))["Credentials"]
    properties = catalog.properties | {
        "s3.access-key-id": keys["AccessKeyId"],
        "s3.secret-access-key": keys["SecretAccessKey"],
        "s3.session-token": keys["SessionToken"],
    }
    scoped = SqlCatalog("test", **properties)
    scoped.load_table("ns.t").append(rows)
    check(scoped.load_table("ns.t").scan().to_arrow().num_rows == count, "rows in a session")
    refusal = ""
    try:
        scoped.load_table("ns.t2")
    except OSError as error:
        refusal = str(error)
    check("denied" in refusal.lower(), "another table is refused")
print(pyiceberg.__version__)
