// Package cdklibrary tests the jsii packages in sdk/cdk. It runs their own tests, compares their grants with those of the Go
// construct, gives their declarations to the provider's reader, and runs the program's commands against each shape of a deployment.
//
// The tests need the build tag clients, because they require Node.js and what tools/cdklibrary installs. Run them with
// `make test SUITE=cdk`.
package cdklibrary
