//go:build localstack

package localstack

// unusedRights returns the rights that TestDeployed need not use, each with the reason why it is granted.
func unusedRights() map[string]string {
	reasons := implicitRights("Produce", "Consume", "Sqs", "Leader", "Compactor", "Provider", "KeyGuard")
	delete(reasons, "KeyGuard s3:ListBucket bucket")  // it has no rights on the stores
	delete(reasons, "Compactor s3:ListBucket bucket") // the compactor does list objects
	reasons["Consume lambda:InvokeFunction function:FanOut"] = "only a dispatcher that saturates its CPU uses it, which depends on the machine"
	reasons["Leader ssm:GetParametersByPath grants"] = "only a caller with a managed grant makes the leader read them"
	for _, right := range []string{
		"dynamodb:ConditionCheckItem table", "dynamodb:UpdateItem table", "lambda:InvokeFunction function:Leader",
		"s3:GetObject bucket/batches/*", "s3:GetObject bucket/segments/*", "s3:GetObject bucket/uploads/*",
	} {
		reasons["Provider "+right] = "the provider runs the API's handlers for any declaration, and this stack declares only triggers and forwards"
	}
	for _, action := range []string{"s3:GetBucketCORS", "s3:PutBucketCORS"} {
		reasons["Provider "+action+" bucket"] = "only uploadOrigins and the corsOrigins of an existing bucket need it"
	}
	return reasons
}

// unusedSourceRights is like unusedRights, for the function of TestSQSSource.
func unusedSourceRights() map[string]string {
	reasons := implicitRights(sourceFunction)
	for _, action := range []string{"ReceiveMessage", "DeleteMessage", "GetQueueAttributes"} {
		reasons[sourceFunction+" sqs:"+action+" source.fifo"] = "Lambda polls the queue with the function's role, but the emulator does not"
	}
	return reasons
}

// implicitRights returns the rights that functions need on AWS although their code makes no such call.
func implicitRights(functions ...string) map[string]string {
	reasons := map[string]string{}
	for _, f := range functions {
		for _, action := range []string{"CreateLogStream", "PutLogEvents"} {
			reasons[f+" logs:"+action+" log-group:"+f+"Logs:*"] = "Lambda writes the log with the function's role, but the emulator does not"
		}
		reasons[f+" s3:ListBucket bucket"] = "without it, S3 returns 403 instead of 404 for a missing object"
	}
	return reasons
}
