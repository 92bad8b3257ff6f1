// Package awscmd implements the commands that deploy, remove, price and test a stack on AWS, and print the policies of its
// callers. It parses flags and prints results; the packages deploy, cost, selftest and policy do the work.
package awscmd
