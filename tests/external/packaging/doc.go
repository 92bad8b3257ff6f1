// Package packaging tests the Dockerfile, the Compose files, the Helm chart and the systemd unit, on Linux.
//
// `make test SUITE=packaging` tests the image and the unit. It does not run systemd or Compose themselves. Without Docker or
// Podman, the same checks run as the image's user in a chroot that contains only what the Dockerfile copies. An
// instruction that the chroot cannot emulate fails the test.
//
// `make test SUITE=postgres` renders the files for PostgreSQL with Compose and Helm, and runs the program with the arguments,
// variables and mounted files that they produce. It installs and upgrades the chart on a Kubernetes API server, which
// validates the resources but runs no pod, and checks the alert rules with promtool.
//
// `make test SUITE=release-dry-run` installs and runs the artifacts of a release (docs/internals/releasing.md).
package packaging

// A chart can read only the files in its own folder.
//go:generate cp ../../../docs/alerts.yml ../../../packaging/helm/files/alerts.yml
