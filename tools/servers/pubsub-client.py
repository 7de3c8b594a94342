"""Google's own client of Pub/Sub, for the tests and benchmarks. It talks only to an emulator.

    pubsub-client.py ADDRESS topic TOPIC                  creates a topic
    pubsub-client.py ADDRESS subscribe TOPIC [unordered]  creates a subscription of the same name
    pubsub-client.py ADDRESS delete TOPIC                 deletes the topic and that subscription
    pubsub-client.py ADDRESS read TOPIC                   takes all its messages, and prints each as a line of JSON
    pubsub-client.py ADDRESS send TOPIC COUNT KEYS PAD    publishes events like those of the benchmarks, in order
"""
import json
import os
import sys

from google.cloud import pubsub_v1

os.environ["PUBSUB_EMULATOR_HOST"], action, name, *more = sys.argv[1:]
topic, subscription = f"projects/shop/topics/{name}", f"projects/shop/subscriptions/{name}"


def read():
    subscriber = pubsub_v1.SubscriberClient()
    request = {"subscription": subscription, "max_messages": 1000, "return_immediately": True}
    while batch := subscriber.pull(request).received_messages:
        for message in (received.message for received in batch):
            print(json.dumps({"data": list(message.data), "attributes": dict(message.attributes), "key": message.ordering_key}))
        subscriber.acknowledge(subscription=subscription, ack_ids=[received.ack_id for received in batch])


def send(count, keys, pad):
    publisher = pubsub_v1.PublisherClient(
        pubsub_v1.types.BatchSettings(max_messages=1000), pubsub_v1.types.PublisherOptions(enable_message_ordering=True)
    )
    sent = []
    for number in range(count):
        key = str(number % keys)
        headers = {"df-event-id": str(number), "df-aggregate-type": "0", "df-aggregate-id": key, "df-event-type": "Placed"}
        sent.append(publisher.publish(topic, b'{"n":%d,"pad":"%s"}' % (number, b"x" * pad), ordering_key=key, **headers))
    for message in sent:
        message.result()


if action == "topic":
    pubsub_v1.PublisherClient().create_topic(name=topic)
elif action == "subscribe":
    pubsub_v1.SubscriberClient().create_subscription({"name": subscription, "topic": topic, "enable_message_ordering": not more})
elif action == "delete":
    pubsub_v1.SubscriberClient().delete_subscription(subscription=subscription)
    pubsub_v1.PublisherClient().delete_topic(topic=topic)
elif action == "read":
    read()
else:
    send(*map(int, more))
