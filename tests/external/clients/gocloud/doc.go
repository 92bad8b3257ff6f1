// Package gocloud pins the Go CDK (gocloud.dev), whose own tests TestMoreGoCloud runs against a server. It is a module of
// its own, so that the Go CDK's dependencies stay out of Spillway's go.mod.
package gocloud

import (
	_ "gocloud.dev/pubsub/awssnssqs" // makes go mod tidy keep the dependencies of this package's tests
)
