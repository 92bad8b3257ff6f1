// Package alarms checks that alarms mean harm. It runs healthy workloads and incidents against a whole server on a fake
// clock, with the Go SDK and the SQS and SNS APIs. It reads the overview and scrapes /metrics as time passes, and has
// promtool evaluate docs/alerts.yml on the scraped series.
//
// The test has the build tag postgres, because `make test SUITE=postgres` installs promtool. With -v it logs how the problems of
// each row changed.
package alarms
