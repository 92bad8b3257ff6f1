// Package packaging tests the Dockerfile, the compose file and the systemd unit. Run it on Linux with `make
// test-packaging`. It does not run systemd or Compose themselves.
//
// Without Docker or Podman, the same checks run as the image's user in a chroot that contains only what the Dockerfile
// copies. An instruction that the chroot cannot emulate fails the test.
package packaging
