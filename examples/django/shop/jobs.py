"""The jobs. Enqueuing one adds a row to the outbox, so it takes effect only if the caller's transaction commits."""

import json
from datetime import timedelta

from django.core.mail import send_mail
from django.db import connection

from spillway import DeadLetter, Message

from .models import Booking

TOPIC = "shop.mail"
REMINDER_LEAD = timedelta(hours=1)
SUBJECTS = {"confirmation": "Your booking is confirmed", "reminder": "Your booking starts soon"}


def enqueue_confirmation(booking: Booking) -> None:
    """The key is the customer, because the subscription has a rate limit for each key."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT spillway.enqueue(%s, %s, key => %s)", [TOPIC, encode("confirmation", booking), booking.email]
        )


def schedule_reminder(booking: Booking) -> None:
    """Schedules the reminder, or moves it if it is still waiting."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT spillway.replace(%s, %s, %s, key => %s, deliver_at => %s)",
            [
                TOPIC,
                reminder_name(booking),
                encode("reminder", booking),
                booking.email,
                booking.starts_at - REMINDER_LEAD,
            ],
        )


def cancel_reminder(booking: Booking) -> None:
    with connection.cursor() as cursor:
        cursor.execute("SELECT spillway.cancel(%s, %s)", [TOPIC, reminder_name(booking)])


def reminder_name(booking: Booking) -> str:
    return f"reminder-{booking.pk}"


def encode(kind: str, booking: Booking) -> str:
    return json.dumps({"kind": kind, "booking": booking.pk, "starts_at": booking.starts_at.timestamp()})


def handle(message: Message) -> None:
    """Sends one mail. A job can run twice, for example if the worker is killed just after it has sent the mail."""
    job = message.json()
    if job["kind"] not in SUBJECTS:
        raise DeadLetter("unknown kind of job")
    # A reminder that was already due could not be cancelled or moved any more, so the database has the last word.
    booking = Booking.objects.filter(pk=job["booking"]).first()
    if booking is None or (job["kind"] == "reminder" and job["starts_at"] != booking.starts_at.timestamp()):
        return
    text = f"Booking {booking.pk} starts at {booking.starts_at:%Y-%m-%d %H:%M} UTC."
    send_mail(SUBJECTS[job["kind"]], text, "shop@example.com", [booking.email])
