"""Reads one message from stdin with OpenTelemetry's propagators and the CloudEvents SDK, and prints what they find."""

import json
import sys

from cloudevents.core.bindings import http, rabbitmq
from opentelemetry import baggage, propagate, trace

message = json.load(sys.stdin)
headers, body = message["headers"], message["body"].encode()
context = propagate.extract(headers)
span = trace.get_current_span(context).get_span_context()
found = {"trace": f"{span.trace_id:032x}", "state": dict(span.trace_state), "baggage": dict(baggage.get_all(context))}
# This SDK has no binding for NATS or Pub/Sub. That of NATS has HTTP's names and encoding, and that of Pub/Sub has RabbitMQ's.
event = None
if message["target"] in ("http", "nats"):
    event = http.from_http_event(http.HTTPMessage(headers, body))
elif message["target"] in ("rabbitmq", "pubsub"):
    content_type = headers.get("@content-type") or headers["Content-Type"]
    event = rabbitmq.from_rabbitmq_event(rabbitmq.RabbitMQMessage(headers, content_type, body))
if event:
    found["event"] = [event.get_id(), event.get_subject(), event.get_data()]
json.dump(found, sys.stdout)
