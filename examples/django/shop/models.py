from datetime import datetime

from django.db import models


class Booking(models.Model):
    email: models.EmailField[str, str] = models.EmailField()
    starts_at: models.DateTimeField[datetime, datetime] = models.DateTimeField()
