// Package contract tests the built functions against the Lambda Runtime API, using AWS's emulator (aws-lambda-rie). The
// emulator handles only one invocation at a time.
//
// The tests need the build tag rie and the emulator, which `make test-rie` installs. The stores are the fakes of
// functions/internal/cloudtest, on loopback.
//
// Request handling itself is tested in functions/internal/host and internal/transport/rest.
package contract
