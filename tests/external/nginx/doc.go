// Package nginx tests the built program behind a real nginx that ends TLS, with the configuration from
// docs/guides/running.md. `make test SUITE=postgres` installs nginx and runs these tests.
package nginx
