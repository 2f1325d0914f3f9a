"""Handles each event of a JetStream stream once and in order, with the inbox's SQL. Copy this file, and see docs/other-languages.md."""

import asyncio
import json
import logging
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any

from nats.aio.client import Client
from nats.errors import NoServersError

log = logging.getLogger("inbox")
_NOT_INSTALLED = ("3F000", "42883", "42P01")
"""The SQLSTATEs for a missing schema, function and table."""
type State = dict[str, Any]
type Call = Callable[[str, str], str]
"""Runs "select function(argument)" in a transaction, and returns the result."""


class MalformedError(Exception):
    """A handler raises this for an event that can never be handled. The event becomes a dead letter at once."""

    sqlstate = "22I03"


class FatalError(Exception):
    """Waiting won't help. Fix the cause, and restart the service."""


@dataclass(frozen=True)
class Event:
    """For an effect outside the database, pass source, id and version on as an idempotency key."""

    source: str
    id: str
    version: str
    subject: str
    header: dict[str, list[str]]
    data: bytes

    @property
    def type(self) -> str:
        return self.header.get("ce-type", [""])[0]

    def json(self) -> Any:
        try:
            return json.loads(self.data)
        except ValueError as error:
            raise MalformedError(f"the payload is not JSON: {error}") from error


class _Client(Client):
    """Wraps a delivery's raw subject, headers and payload in JSON. nats-py drops or alters some headers, and an invalid subject stops its reader."""

    async def _process_msg(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        if reply.startswith(b"$JS.ACK."):
            message = {"reply": reply.decode(), "subject": _encode(subject), "headers": _encode(headers or b""), "payload": _encode(data)}
            await super()._process_msg(sid, b"delivery", reply, json.dumps(message).encode(), b"")
        else:
            await super()._process_msg(sid, subject, reply, data, headers)


@dataclass(kw_only=True)
class Consumer[Tx]:
    """Several processes can run the same consumer. They handle one event at a time between them."""

    name: str
    stream: str
    subjects: list[str]
    transaction: Callable[[], AbstractContextManager[tuple[Tx, Call]]]
    """Begins a transaction, and commits it unless its block raises."""
    handle: Callable[[Tx, Event], None]
    old_subjects: list[str] = field(default_factory=list)
    """To change the subjects, list the former ones here."""
    timeout: float = 10
    """The seconds that a handler may take for a statement, or between two."""
    schema: str = ""
    api_prefix: str = "$JS.API."

    def run(self, stop: threading.Event, servers: str, **nats_options: Any) -> None:
        """Handles events in this thread until stop is set, and then finishes the running transaction."""
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self._nc = _Client()
        self._state: State = {"consumer": self.name, "stream": self.stream, "subjects": self.subjects, "old_subjects": self.old_subjects,
                              "timeout_millis": round(self.timeout * 1000)}
        try:
            self._await(self._nc.connect(servers, max_reconnect_attempts=1, **nats_options))
            self._nc.options["max_reconnect_attempts"] = -1  # passed to connect, this would also hide a wrong URL
            self._consume(stop)
        except NoServersError as error:
            raise FatalError("can't connect to NATS: check the server and its URL") from error
        finally:
            self._await(self._nc.close())  # that sends the last ack
            self._loop.call_soon_threadsafe(self._loop.stop)

    def _consume(self, stop: threading.Event) -> None:
        next_check = 0.0
        while not stop.is_set():
            try:
                if time.monotonic() >= next_check or self._state["step"] != "ready":
                    self._check()
                    next_check = time.monotonic() + 5
                if self._state["step"] != "ready":
                    stop.wait(1)
                    continue
                if self._state["has_retries"]:
                    self._attempt(None)
                if message := self._pull():
                    self._attempt(message)
            except Exception as error:
                if isinstance(error, FatalError) or self._nc.is_closed:
                    raise
                if _find_sqlstate(error) in _NOT_INSTALLED:
                    raise FatalError("the inbox's SQL is missing or old: run inbox.sql, and set schema if it has one of its own") from error
                log.warning("waiting for Postgres or NATS: %s", _describe(error))
                next_check = 0
                stop.wait(1)

    def _check(self) -> None:
        while True:
            with self.transaction() as (_, call):
                state = self._call(call, "inbox_check", self._state)
                while "api" in state:
                    response = self._await(self._nc.request(self.api_prefix + state["api"], state.get("body", "").encode(), timeout=5))
                    state = self._call(call, "inbox_check", state | {"response": response.data.decode()})
            if state["step"] == "fail":
                raise FatalError(state["reason"])
            self._keep(state)
            if state["step"] != "again":
                return

    def _pull(self) -> State | None:
        """Doesn't use fetch, which mistakes a message with the header Status for the server's answer."""
        body = json.dumps({"batch": 1, "expires": 10**6 if self._state["has_retries"] else 10**9}).encode()
        api = f"{self.api_prefix}CONSUMER.MSG.NEXT.{self.stream}.{self.name}"
        response = self._await(self._nc.request(api, body, timeout=5, old_style=True))
        if response.reply:
            return dict(json.loads(response.data))
        if (response.headers or {}).get("Status") != "408":  # otherwise the pull has only expired
            raise ConnectionError(f"NATS has ended a pull: {response.headers}")
        return None

    def _attempt(self, message: State | None) -> None:
        attempt = self._state | {"message": message}
        try:
            with self.transaction() as (tx, call):
                attempt |= self._call(call, "inbox_begin", attempt)
                if event := attempt.pop("event", None):
                    self.handle(tx, _decode_event(event))
                attempt["transaction"] = self._call(call, "inbox_finish", {})
        except Exception as error:
            log.debug("the attempt has failed", exc_info=True)
            attempt |= {"error": _encode(_describe(error).encode(errors="replace")), "sqlstate": _find_sqlstate(error)}
        with self.transaction() as (_, call):
            state = self._call(call, "inbox_answer", attempt)
        self._keep(state)
        if message:
            self._await(self._nc.publish(message["reply"], state["reply_body"].encode()))

    def _call(self, call: Call, function: str, argument: State) -> Any:
        prefix = '"' + self.schema.replace('"', '""') + '".' if self.schema else ""
        return json.loads(call(prefix + function, json.dumps(argument)))

    def _keep(self, state: State) -> None:
        self._state = state
        if "notice" in state:
            log.log(logging.INFO if state["notice"] == "consuming" else logging.WARNING, state["notice"], extra={"consumer": self.name})

    def _await[T](self, coroutine: Coroutine[None, None, T]) -> T:
        """nats-py runs in a thread of its own, so that it answers the server's pings during a handler."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()


def _encode(value: bytes) -> str:
    return b64encode(value).decode()


def _decode_event(event: dict[str, str]) -> Event:
    return Event(source=event["source"], id=event["id"], version=event["version"], subject=b64decode(event["subject"]).decode(errors="replace"),
                 header=json.loads(b64decode(event["header"]).decode(errors="replace")), data=b64decode(event["payload"]))


def _describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"


def _find_sqlstate(error: BaseException | None) -> str | None:
    """Follows the chain of causes. If the driver itself refuses a value, it raises a DataError without a SQLSTATE."""
    if error is None:
        return None
    own = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
    return own or _find_sqlstate(error.__cause__) or ("22000" if type(error).__name__ == "DataError" else None)
