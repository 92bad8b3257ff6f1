apiVersion: v2
name: spillway
description: Spillway, as one server with a volume and a continuous backup, or as several servers on an existing PostgreSQL database
type: application
# A release sets version and appVersion when it packages the chart. Without an appVersion, the value image is required.
version: 0.1.0
kubeVersion: ">=1.21.0-0"
