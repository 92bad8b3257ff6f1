//go:build localstack

package localstack

// unusedRights returns the rights that TestDeployed need not use, each with the reason why it is granted.
func unusedRights() map[string]string {
	reasons := map[string]string{}
	add := func(reason string, rights ...string) {
		for _, right := range rights {
			reasons[right] = reason
		}
	}

	// AWS needs these rights, although the functions make no such call.
	for _, f := range []string{"Produce", "Consume", "Sqs", "Leader", "Compactor"} {
		add("Lambda writes the log with the function's role, but the emulator does not",
			f+" logs:CreateLogStream log-group:"+f+"Logs:*", f+" logs:PutLogEvents log-group:"+f+"Logs:*")
	}
	add("without it, S3 returns 403 instead of 404 for a missing object",
		"Produce s3:ListBucket bucket", "Consume s3:ListBucket bucket", "Sqs s3:ListBucket bucket", "Leader s3:ListBucket bucket")

	// The functions use these rights in situations that TestDeployed does not create, or not reliably.
	add("a failed multipart upload, of an object over 16 MiB, is aborted",
		"Consume s3:AbortMultipartUpload bucket/uploads/*", "Compactor s3:AbortMultipartUpload bucket/segments/*",
		"Compactor s3:AbortMultipartUpload bucket/files/*")
	add("the export to Parquet reads uploads, and writes, inspects and deletes files",
		"Compactor s3:GetObject bucket/uploads/*", "Compactor s3:PutObject bucket/files/*", "Compactor s3:GetObject bucket/files/*",
		"Compactor s3:DeleteObject bucket/files/*")
	add("uploads and merged objects are deleted once no message refers to them",
		"Compactor s3:DeleteObject bucket/uploads/*", "Compactor s3:DeleteObject bucket/segments/*")
	add("a redrive reads dead letters that are stored in objects",
		"Leader s3:GetObject bucket/batches/*", "Leader s3:GetObject bucket/uploads/*", "Leader s3:GetObject bucket/segments/*")
	add("archiving a segment checks its topic, and a redrive checks the pages that hold its messages",
		"Leader dynamodb:ConditionCheckItem table")
	add("deduplication by ID reads its records in batches", "Produce dynamodb:BatchGetItem table")
	add("merged messages are read from the bucket unless the function has cached them",
		"Consume s3:GetObject bucket/segments/*", "Sqs s3:GetObject bucket/segments/*")
	add("an SQS client can receive a message that was uploaded through the native API", "Sqs s3:GetObject bucket/uploads/*")
	add("an overloaded queue or StartMessageMoveTask wakes the leader", "Sqs lambda:InvokeFunction function:Leader")
	return reasons
}
