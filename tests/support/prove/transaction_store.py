"""An in-memory S3 with SOS's transactions, RenameObject and change feed, and faulty variants."""

import json
from base64 import b64decode
from copy import replace
from urllib.parse import unquote

from tests.support.prove.memory_store import MemoryStore, Response, md5, refusal


def json_response(**document):
    return Response(body=json.dumps(document).encode())


class TransactionStore(MemoryStore):
    """A correct store. It records changes from the time that a listener first connects."""

    def __init__(self):
        super().__init__()
        self.events = []
        self.results = {}  # by token
        self.is_recording = False

    def _answer(self, request):
        objects = self.buckets.get(request.bucket, {})
        if "events" in request.query:
            self.is_recording = True
            return Response()
        if "sos-changes" in request.query:
            return self.read_feed(request.query)
        if "sos-transaction" in request.query:
            return self.transact(objects, json.loads(request.body))
        if "renameObject" in request.query:
            source = unquote(request.headers["x-amz-rename-source"]).split("/", 2)[2]
            move = {"op": "move", "key": request.key, "from": source}
            token = request.headers["x-amz-client-token"]
            return self.transact(objects, {"token": token, "operations": [move], "conditions": []})
        before = dict(objects)
        response = super()._answer(request)
        self.record(_differences(before, objects), None)
        return response

    def transact(self, objects, document):
        token, operations = document["token"], document["operations"]
        if token in self.results:
            return self.results[token]
        if not self.conditions_hold(objects, document["conditions"]):
            return refusal(412, "PreconditionFailed")
        if any("from" in one and one["from"] not in objects for one in operations):
            return refusal(404, "NoSuchKey")
        before = dict(objects)
        self.apply(objects, operations)
        self.record(_differences(before, objects), token)
        etags = [objects[one["key"]].etag if one["key"] in objects else None for one in operations]
        self.results[token] = json_response(
            results=[{"etag": etag and f'"{etag}"'} for etag in etags]
        )
        return self.results[token]

    def conditions_hold(self, objects, conditions):
        return all(
            one["key"] in objects and f'"{objects[one["key"]].etag}"' == one["if_match"]
            for one in conditions
        )

    def apply(self, objects, operations):
        for one in operations:
            if one["op"] == "put":
                body = b64decode(one["data"])
                objects[one["key"]] = self._made(body, md5(body))
            elif one["op"] == "delete":
                objects.pop(one["key"], None)
            else:
                objects[one["key"]] = objects[one["from"]]
                if one["op"] == "move":
                    del objects[one["from"]]

    def record(self, events, transaction):
        self.events += [{**event, "transaction": transaction} for event in events]

    def read_feed(self, query):
        if not self.is_recording:
            return refusal(404, "ChangeFeedNotEnabled")
        if query["after"] == "now":
            return json_response(events=[], cursor=str(len(self.events)))
        page, position = [], int(query["after"])
        for event in self.events[position:]:
            if len(page) >= int(query["limit"]) and self.may_end_page(page[-1], event):
                break
            position += 1
            if event["key"].startswith(query["prefix"]):
                page.append({**event, "cursor": str(position)})
        return json_response(events=page, cursor=str(position))

    def may_end_page(self, last, following):
        return last["transaction"] is None or last["transaction"] != following["transaction"]


def _differences(before, after):
    deleted = [{"type": "deleted", "key": key} for key in before if key not in after]
    return deleted + [
        {"type": "created", "key": key, "etag": f'"{one.etag}"'}
        for key, one in after.items()
        if before.get(key) is not one
    ]


class LosesResponses(TransactionStore):
    """A correct store that answers the first attempt of every third write with 500."""

    def __init__(self):
        super().__init__()
        self.lost = 0
        self._tokens = set()

    def transact(self, objects, document):
        response = super().transact(objects, document)
        is_first = document["token"] not in self._tokens
        self._tokens.add(document["token"])
        if is_first and len(self._tokens) % 3 == 0:
            self.lost += 1
            return refusal(500, "InternalError")
        return response


class ExpiresFirstCursor(TransactionStore):
    """A correct store that reports one gap."""

    has_expired = False

    def read_feed(self, query):
        if query["after"] != "now" and not self.has_expired:
            self.has_expired = True
            return refusal(410, "CursorExpired")
        return super().read_feed(query)


class HasNoFeed(TransactionStore):
    def read_feed(self, query):
        return refusal(501, "NotImplemented")


# --- faulty transactions ---
class IgnoresConditions(TransactionStore):
    def conditions_hold(self, objects, conditions):
        return True


class AppliesInTwoSteps(TransactionStore):
    """Shows the second account of a transfer with its old balance to the next listing."""

    hidden = None

    def apply(self, objects, operations):
        if [one["op"] for one in operations] == ["put", "put"]:
            self.hidden = operations[1]["key"], objects[operations[1]["key"]]
        super().apply(objects, operations)

    def _bucket(self, request):
        if self.hidden is None or not self.hidden[0].startswith(request.query.get("prefix", "-")):
            return super()._bucket(request)
        (key, old), self.hidden = self.hidden, None
        objects = self.buckets[request.bucket]
        new, objects[key] = objects[key], old
        response = super()._bucket(request)
        objects[key] = new
        return response


class DropsTransfers(TransactionStore):
    """Acknowledges transfers without applying them, which keeps the total."""

    def apply(self, objects, operations):
        if [one["op"] for one in operations] != ["put", "put"]:
            super().apply(objects, operations)


class ForgetsTokens(TransactionStore):
    def transact(self, objects, document):
        self.results.clear()
        return super().transact(objects, document)


class MoveKeepsSource(TransactionStore):
    def apply(self, objects, operations):
        copies = [{**one, "op": "copy"} if one["op"] == "move" else one for one in operations]
        super().apply(objects, copies)


class MoveLosesBytes(TransactionStore):
    def apply(self, objects, operations):
        super().apply(objects, operations)
        for key in (one["key"] for one in operations if one["op"] == "move"):
            objects[key] = replace(objects[key], body=bytes(len(objects[key].body)))


# --- faulty feeds ---
class OmitsSingleDeletes(TransactionStore):
    def record(self, events, transaction):
        kept = [event for event in events if transaction or event["type"] != "deleted"]
        super().record(kept, transaction)


class RecordsNothing(TransactionStore):
    def record(self, events, transaction):
        pass


class RecordsTwice(TransactionStore):
    def record(self, events, transaction):
        super().record(events + events if transaction else events, transaction)


class RepeatsEvents(TransactionStore):
    """Resumes one event before the cursor."""

    def read_feed(self, query):
        after = query["after"]
        return super().read_feed({**query, "after": after if after == "now" else int(after) - 1})


class SwapsTransactions(TransactionStore):
    """Publishes the events of every second transaction after those of the next."""

    held = None

    def record(self, events, transaction):
        if transaction and self.held is None:
            self.held = events, transaction
            return
        super().record(events, transaction)
        if self.held is not None and events and "/bank/" in events[0]["key"]:
            super().record(*self.held)
            self.held = None


class InterleavesTransactions(SwapsTransactions):
    """Publishes the last event of a transaction after the first event of the next write."""

    def record(self, events, transaction):
        if not events or "/bank/" not in events[0]["key"]:
            return
        marked = [{**event, "transaction": transaction} for event in events]
        held, self.held = self.held or [], [marked.pop()] if len(marked) > 1 else None
        self.events += [*marked[:1], *held, *marked[1:]]

    def may_end_page(self, last, following):
        return False


class MarksNoTransaction(TransactionStore):
    def record(self, events, transaction):
        super().record(events, None)


class SplitsTransactions(TransactionStore):
    def read_feed(self, query):
        return super().read_feed({**query, "limit": 1})

    def may_end_page(self, last, following):
        return True


class ChangesKeysSilently(TransactionStore):
    """Creates a key without an event, so that only the listing shows it."""

    def transact(self, objects, document):
        response = super().transact(objects, document)
        folder = document["operations"][0]["key"].rpartition("/")[0]
        objects[f"{folder}/silent"] = self._made(b"", md5(b""))
        return response
