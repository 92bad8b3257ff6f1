package doctor

import "time"

// Expected is the configuration that a function should have. A test compares it with docs/reference/aws.md.
type Expected struct {
	// Timeout is the minimum timeout.
	Timeout time.Duration
	// Rate is the function's schedule expression, or empty if it has no schedule.
	Rate string
	// Rights lists the permissions that the function needs.
	Rights []Right
}

// Right lists the IAM actions that a function needs on one resource: "table", "bucket", an object prefix such as
// "batches/*", another function, or "its log".
type Right struct {
	On      string
	Actions []string
}

// All lists the functions.
func All() []Function { return []Function{Produce, Consume, SQS, Leader, Compactor} }

// Probed lists the functions that the survey probes through the API.
func Probed() []Function { return []Function{Produce, Consume, Leader} }

// Scheduled lists the functions that have a schedule.
func Scheduled() []Function { return []Function{Leader, Compactor} }

// ExpectedOf returns the expected configuration of f.
func ExpectedOf(f Function) Expected {
	const (
		get, query, put = "dynamodb:GetItem", "dynamodb:Query", "dynamodb:PutItem"
		update, remove  = "dynamodb:UpdateItem", "dynamodb:DeleteItem"
		condition       = "dynamodb:ConditionCheckItem"
		batchGet        = "dynamodb:BatchGetItem"
		fetch, store    = "s3:GetObject", "s3:PutObject"
		discard         = "s3:DeleteObject"
		abort           = "s3:AbortMultipartUpload"
	)
	list := Right{"bucket", []string{"s3:ListBucket"}}
	upload := Right{"uploads/*", []string{store, fetch, "s3:ListMultipartUploadParts", abort}}
	wake := Right{"leader", []string{"lambda:InvokeFunction"}}
	dispatch := Right{"consume", wake.Actions}
	log := Right{"its log", []string{"logs:CreateLogStream", "logs:PutLogEvents"}}
	switch f {
	case Produce:
		return Expected{29 * time.Second, "", []Right{
			{"table", []string{get, batchGet, query, put, update, condition}},
			list,
			{"batches/*", []string{store, fetch}},
			upload,
			wake,
			dispatch,
			log,
		}}
	case Consume, FanOut:
		return Expected{900 * time.Second, "", []Right{
			{"table", []string{get, batchGet, query, put, update, remove, condition}},
			list,
			{"batches/*", []string{store, fetch}},
			upload,
			{"segments/*", []string{fetch}},
			wake,
			dispatch,
			{string(FanOut), wake.Actions},
			log,
		}}
	case SQS:
		return Expected{29 * time.Second, "", []Right{
			{"table", []string{get, batchGet, query, put, update, remove, condition}},
			list,
			{"batches/*", []string{store, fetch}},
			{"uploads/*", []string{fetch}},
			{"segments/*", []string{fetch}},
			wake,
			dispatch,
			log,
		}}
	case Leader:
		return Expected{55 * time.Second, "rate(1 minute)", []Right{
			{"table", []string{get, batchGet, query, put, update, remove, condition}},
			list,
			{"batches/*", []string{fetch}},
			{"uploads/*", []string{fetch}},
			{"segments/*", []string{fetch}},
			dispatch,
			log,
		}}
	case Compactor:
		return Expected{270 * time.Second, "rate(5 minutes)", []Right{
			{"table", []string{get, batchGet, query, put, update, remove, condition}},
			list,
			{"batches/*", []string{fetch, discard, store}},
			{"uploads/*", []string{fetch, discard, abort}},
			{"segments/*", []string{fetch, store, discard, abort}},
			{"files/*", []string{fetch, store, discard, abort}},
			log,
		}}
	}
	return Expected{}
}

// ExpectedAlarms lists the alarms that a stack with these facts should have.
func (f *Facts) ExpectedAlarms() []string {
	switch {
	case f.Stack.Value.EssentialAlarms:
		return []string{"LeaderNotRun", "Problems", "ApiErrors"}
	case f.URLs != nil:
		return append(Alarms(), "FunctionUrlErrors", "SqsFunctionUrlErrors")
	}
	return Alarms()
}

// Alarms lists the alarms of a deployment with the default settings.
func Alarms() []string {
	return []string{
		"OldestMessageTooOld", "LeaderNotRun", "CompactorNotRun", "DeadLetters", "ApiErrors", "TableReadsThrottled", "TableWritesThrottled",
		"ProduceErrors", "ConsumeErrors", "SqsErrors", "LeaderErrors", "CompactorErrors",
		"ProduceThrottled", "ConsumeThrottled", "SqsThrottled", "LeaderThrottled", "CompactorThrottled",
	}
}
