// Package awscmd implements the commands that deploy, remove, price and test a stack on AWS: deploy, undeploy, cost and
// selftest. It parses flags and prints results; the packages deploy, cost and selftest do the work.
package awscmd
