"""An HTTP API for bookings, without authentication. It never calls Spillway, so it works while the server is down."""

from datetime import datetime, timedelta

from django import forms
from django.db import transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.utils import timezone
from django.views.decorators.http import require_POST

from . import jobs
from .models import Booking


def validate_start(starts_at: datetime) -> None:
    """The upper limit keeps the reminder within the topic's max-delay."""
    if not timedelta() < starts_at - timezone.now() <= timedelta(days=90):
        raise forms.ValidationError("A booking must start within the next 90 days.")


class TimeForm(forms.Form):
    starts_at = forms.DateTimeField(validators=[validate_start])


class BookingForm(TimeForm):
    email = forms.EmailField(max_length=254)


@require_POST
@transaction.atomic
def book(request: HttpRequest) -> HttpResponse:
    form = BookingForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    booking = Booking.objects.create(**form.cleaned_data)
    jobs.enqueue_confirmation(booking)
    jobs.schedule_reminder(booking)
    return JsonResponse({"id": booking.pk}, status=201)


@require_POST
@transaction.atomic
def reschedule(request: HttpRequest, pk: int) -> HttpResponse:
    form = TimeForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    booking = lock_booking(pk)
    booking.starts_at = form.cleaned_data["starts_at"]
    booking.save()
    jobs.schedule_reminder(booking)
    return HttpResponse(status=204)


@require_POST
@transaction.atomic
def cancel(request: HttpRequest, pk: int) -> HttpResponse:
    booking = lock_booking(pk)
    jobs.cancel_reminder(booking)
    booking.delete()
    return HttpResponse(status=204)


def lock_booking(pk: int) -> Booking:
    """The lock makes concurrent requests change the reminder in the order in which they change the booking."""
    return get_object_or_404(Booking.objects.select_for_update(), pk=pk)


urlpatterns = [
    path("bookings", book),
    path("bookings/<int:pk>/reschedule", reschedule),
    path("bookings/<int:pk>/cancel", cancel),
]
