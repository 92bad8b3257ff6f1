// Package spillway deploys Spillway on AWS as one CDK construct: a bucket, a table, Lambda functions behind an HTTP
// API and optional function URLs, two schedules, alarms and an optional dashboard. PresetLean lowers the cost and gives up
// point-in-time restore.
//
//	queue, err := spillway.New(stack, "Queue", &spillway.Props{CodeDir: "build"})
//
// Tests check these properties on the template. Each role allows exactly what docs/reference/aws.md lists. Every route
// requires credentials, which API Gateway or Lambda checks for the native API and the sqs function for the SQS API. No
// resource has a fixed physical name, so one account can hold several deployments. Changing the preset replaces no
// resource. The bucket and table outlive the stack unless Props.DestroyData is set.
//
// The construct does not build the functions (tools/functions does), and does not manage domain names, certificates
// or VPCs.
package spillway
