"""`python manage.py test` needs PostgreSQL, but no Spillway server."""

from datetime import timedelta

from django.core import mail
from django.test import TestCase
from django.utils import timezone

from spillway.testing import make_message, run_handler

from . import jobs
from .models import Booking


class ReminderTest(TestCase):
    def test_only_the_reminder_for_the_current_time_is_sent(self) -> None:
        booking = Booking.objects.create(email="ada@example.com", starts_at=timezone.now())
        outdated = make_message(jobs.encode("reminder", booking))
        booking.starts_at += timedelta(days=1)
        booking.save()
        current = make_message(jobs.encode("reminder", booking))

        self.assertEqual(run_handler(jobs.handle, outdated).action, "ack")
        self.assertEqual(mail.outbox, [])

        self.assertEqual(run_handler(jobs.handle, current).action, "ack")
        self.assertEqual([(m.to, m.subject) for m in mail.outbox], [(["ada@example.com"], "Your booking starts soon")])
