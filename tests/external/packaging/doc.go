// Package packaging tests the Dockerfile, the compose file and the systemd unit: `make test-packaging`, on Linux.
//
// Vocabulary: an engine is Docker or Podman.
//
// Invariants: without an engine the same checks run in a chroot that has only what the Dockerfile copies, as its user. An
// instruction that the chroot cannot follow fails the test.
//
// Non-goals: running systemd or Compose themselves.
package packaging
