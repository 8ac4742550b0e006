"""The stores from which copies are made: SOS in its default mode, and real MinIO."""

import json
from contextlib import ExitStack

from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, free_ports
from tests.support.moves.callers import arn, boto_client, create_account, create_user, key_of
from tests.support.release.interface.admin_port import sealed, signed_request
from tests.support.s3.conversion import backdate, mc
from tests.support.s3.minio import Store, serve_minio
from tests.support.s3.minio_admin import call

EVERYTHING = allow("s3:*", "arn:aws:s3:::*")
OWN_ORIGIN = "https://own.test"


def root_at(port):
    return Store(port=port, access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)


class Sos:
    def __init__(self, site):
        self.site, self.port = site, site.node.s3_port
        site.start()
        self.s3, self._iam = boto_client(site), boto_client(site, "iam")

    def allow_public_access(self, bucket):
        self.s3.delete_public_access_block(Bucket=bucket)
        self.s3.delete_bucket_ownership_controls(Bucket=bucket)

    def create_account(self, name):
        """Return the account's ARN and canonical id."""
        account = create_account(self.site, name)
        return arn(account), account["canonical_id"]

    def create_user(self, name):
        """Create a user who may do everything, and return its ARN."""
        create_user(self.site, name, None)
        self.set_user_policy(name, EVERYTHING)
        return self._iam.get_user(UserName=name)["User"]["Arn"]

    def set_user_policy(self, name, *statements):
        document = policy(*statements)
        self._iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=document)

    def disable_user(self, name):
        self.site.run("user", "disable", name)

    def add_to_group(self, name, *statements):
        self._iam.create_group(GroupName=name)
        document = policy(*statements)
        self._iam.put_group_policy(GroupName=name, PolicyName="own", PolicyDocument=document)
        self._iam.add_user_to_group(GroupName=name, UserName=name)

    def put_key(self, name, user, *statements):
        """Create or replace a further key of ``user``, with its own policy."""
        key = key_of(name)
        action = {
            "action": "PutMinioServiceAccount",
            "arguments": {
                "AccessKeyId": key.access_key,
                "UserName": user,
                "PolicyDocument": policy(*statements),
            },
            "sealed_arguments": {"SecretAccessKey": sealed(key.secret_key)},
        }
        reply = signed_request(self.site.node, "POST /iam", {"actions": [action]})
        assert reply.status == 200, reply

    def allow_origin(self, bucket, origin):
        rule = {"AllowedOrigins": [origin], "AllowedMethods": ["GET"]}
        self.s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})


class Minio(ExitStack):
    """One drive. A user's name is its access key."""

    def __init__(self, directory):
        super().__init__()
        self._directory, self.drive = directory, directory / "drive"
        (self.port,) = free_ports(1)
        self._root = root_at(self.port)
        self.s3 = self._root.client()
        self._keys = set()
        self._is_running = False

    def start(self):
        if not self._is_running:
            login = {"MINIO_ROOT_USER": ROOT_ACCESS_KEY, "MINIO_ROOT_PASSWORD": ROOT_SECRET_KEY}
            self.enter_context(serve_minio(self._directory, login, port=self.port))
            self._is_running = True

    def stop(self):
        """Stop the server, so long ago that a conversion need not wait."""
        self.close()
        self._is_running = False
        backdate(self._directory, 3600)

    def allow_public_access(self, bucket):
        """MinIO has no public access block."""

    def create_user(self, name):
        key = key_of(name)
        fields = {"secretKey": key.secret_key, "status": "enabled"}
        self._call(f"PUT add-user?accessKey={key.access_key}", fields)
        self.set_user_policy(name, EVERYTHING)

    def set_user_policy(self, name, *statements):
        self._attach(name, f"isGroup=false&userOrGroup={key_of(name).access_key}", statements)

    def disable_user(self, name):
        self._call(f"PUT set-user-status?accessKey={key_of(name).access_key}&status=disabled")

    def add_to_group(self, name, *statements):
        members = {"group": name, "members": [key_of(name).access_key]}
        self._call("PUT update-group-members", json.dumps(members).encode())
        self._attach(f"of-{name}", f"isGroup=true&userOrGroup={name}", statements)

    def put_key(self, name, user, *statements):
        key, document = key_of(name), json.loads(policy(*statements))
        if name in self._keys:
            line = f"POST update-service-account?accessKey={key.access_key}"
            self._call(line, {"newPolicy": document})
        else:
            pair = {"accessKey": key.access_key, "secretKey": key.secret_key}
            fields = pair | {"targetUser": key_of(user).access_key, "policy": document}
            self._call("PUT add-service-account", fields)
            self._keys.add(name)

    def allow_origin(self, bucket, origin):
        """MinIO has one setting for all buckets."""
        script = f"mc admin config set store api 'cors_allow_origin={origin}'"
        mc(self._root, self._directory, script)

    def _attach(self, name, holder, statements):
        self._call(f"PUT add-canned-policy?name={name}", policy(*statements).encode())
        self._call(f"PUT set-user-or-group-policy?policyName={name}&{holder}")

    def _call(self, line, body=b""):
        status, reply = call(self._root, line, body)
        assert status in (200, 204), (line, reply)
