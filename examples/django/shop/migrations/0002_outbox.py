"""Installs the outbox. The SQL files are the output of `spillway outbox sql`, without and with `--down`."""

from pathlib import Path

from django.db import migrations

folder = Path(__file__).parent


class Migration(migrations.Migration):
    dependencies = (("shop", "0001_initial"),)
    operations = (migrations.RunSQL((folder / "outbox_up.sql").read_text(), (folder / "outbox_down.sql").read_text()),)
