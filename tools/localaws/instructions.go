package main

import (
	"fmt"
	"path/filepath"
	"strings"
)

// deployment describes the running stack to its clients.
type deployment struct {
	emulatorURL, apiURL string
	// functionURLID is empty if the stack has no function URLs.
	apiID, functionURLID string
	usesTokens           bool
}

// instructions returns the addresses, and the commands to try. Only commands are indented, and the end-to-end test runs
// them all as printed.
func (s *session) instructions(script string) string {
	var b strings.Builder
	section := func(title string, commands ...string) {
		b.WriteString("\n" + title + "\n")
		for _, command := range commands {
			b.WriteString("  " + command + "\n")
		}
	}
	fmt.Fprintf(&b, "Spillway:      %s (HTTP API, SQS, SNS and STS)\n", s.apiURL)
	if s.functionURLID != "" {
		fmt.Fprintf(&b, "Function URL:  %s/_aws/lambda-url/%s (HTTP API only)\n", s.emulatorURL, s.functionURLID)
	}
	fmt.Fprintf(&b, "Emulator:      %s (account %s, region %s)\n", s.emulatorURL, account, region)
	fmt.Fprintf(&b, "Credentials:   access key ID %q and secret %[1]q, for both\n", dummyKey)
	fmt.Fprintf(&b, "Emulator log:  %s\n", s.emulatorLog())

	section("In another terminal, replace that shell's AWS settings with those of the emulator:", ". "+shellQuote(s.envFile()))
	section("Or paste the contents of that file:", strings.Split(strings.TrimSpace(script), "\n")...)
	pythonAuth := "iam=spillway.SigV4()"
	if s.usesTokens {
		pythonAuth = `token=os.environ["SPILLWAY_TOKEN"]`
		section("The stack has auth=jwt, so also set SPILLWAY_TOKEN to a token of your issuer.")
	}
	section("The command line:",
		"spillway topic create notes --retention-age 4d",
		"seq -f 'note %g' 3 | spillway produce notes",
		"echo 'note 4, uploaded to S3' | spillway produce notes --by-reference",
		"spillway consume notes reader --create",
		"spillway doctor",
		"spillway selftest --stack "+stackName)
	section("The Python SDK (pip install "+shellQuote(filepath.Join(s.root, "sdk", "python"))+"):",
		fmt.Sprintf(`python3 -c 'import os, spillway; print(spillway.Client(os.environ["SPILLWAY_ENDPOINT"], %s).create_topic("jobs"))'`, pythonAuth))
	section("boto3 (pip install boto3). Without endpoint_url, it calls the emulator's own SQS, SNS and STS instead of Spillway:",
		s.boto3Example("sqs", `create_queue(QueueName="emails")["QueueUrl"]`),
		s.boto3Example("sns", `create_topic(Name="events")["TopicArn"]`),
		s.boto3Example("sts", `get_caller_identity()["Arn"]`))
	section("In that shell, `cdk deploy` and the AWS CLI deploy your own stacks into the emulator, which is already bootstrapped.\n" +
		"docs/guides/local-aws.md does that with two services.")
	section("Press Ctrl-C to stop and to delete all data.")
	return b.String()
}

func (s *session) boto3Example(service, call string) string {
	return fmt.Sprintf(`python3 -c 'import boto3; print(boto3.client(%q, endpoint_url=%q).%s)'`, service, s.apiURL, call)
}
