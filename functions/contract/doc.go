// Package contract tests the built functions against the Lambda Runtime API, using AWS's emulator (aws-lambda-rie). The
// emulator handles only one invocation at a time.
//
// The tests need the build tag rie and the emulator, which `make test SUITE=rie` installs. The stores are the fakes of
// functions/internal/cloudtest, on loopback.
//
// The functions are built for this machine, unless SPILLWAY_TEST_ARCH names another architecture and SPILLWAY_TEST_QEMU is
// the path of the QEMU that runs it. `make test SUITE=arm64` sets both.
//
// Request handling itself is tested in functions/internal/host and internal/transport/rest.
package contract
