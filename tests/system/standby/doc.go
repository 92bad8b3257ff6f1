// Package standby tests that no request reports a change that a failover would lose. It repeats every writing route and
// every writing SQS and SNS action against a store whose synchronous standby has stalled.
package standby
