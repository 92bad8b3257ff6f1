"""Runs boto3's transfer manager with its default settings, behind the commands `upload` and `download` of a scenario worker."""

import hashlib
import sys
import tempfile
from pathlib import Path

import boto3

BUCKET, KEY = "spillway", "uploads/boto3"

command, endpoint, argument = sys.argv[1:]
s3 = boto3.client("s3", endpoint_url=endpoint, region_name="us-east-1")
if command == "upload":
    s3.upload_file(argument, BUCKET, KEY)
    print("sent")
else:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "body")
        s3.download_file(BUCKET, KEY, str(path))
        print("downloaded")
        with path.open("rb") as body:
            print("sha256", hashlib.file_digest(body, "sha256").hexdigest())
