// Package awsapi has what the SQS and SNS APIs share: the Query protocol's requests, XML responses and errors, and the
// rules for message attributes, tags and policy statements. It has no state and makes no store calls.
//
// Error texts quote the caller's values, so only their codes may be logged.
package awsapi
