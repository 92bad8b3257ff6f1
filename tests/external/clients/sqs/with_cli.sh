#!/usr/bin/env bash
# The aws CLI on a Spillway server at AWS_ENDPOINT_URL.
set -euo pipefail

# For SQS, version 1 ignores the variable and would call AWS.
sqs() { aws --endpoint-url "$AWS_ENDPOINT_URL" --output text sqs "$@"; }
create() { sqs create-queue --queue-name "$@"; }
receive() { sqs receive-message --queue-url "$1" --wait-time-seconds 20 --max-number-of-messages 10 --query "Messages[].$2" "${@:3}"; }
expect() { [[ "$2" =~ $1 ]] || { echo "line ${BASH_LINENO[0]}: got '$2', want '$1'" >&2 && exit 1; }; }

dead="$(create cli-dead)"
policy='{\"deadLetterTargetArn\": \"arn:aws:sqs:us-east-1:000000000000:cli-dead\", \"maxReceiveCount\": 1}'
queue="$(create cli --attributes "{\"VisibilityTimeout\": \"600\", \"RedrivePolicy\": \"$policy\"}")"
sqs send-message-batch --queue-url "$queue" --entries Id=a,MessageBody=late,DelaySeconds=900 Id=b,MessageBody=soon,DelaySeconds=1
receipt="$(receive "$queue" ReceiptHandle)"
sqs change-message-visibility --queue-url "$queue" --receipt-handle "$receipt" --visibility-timeout 0
expect '^$' "$(sqs receive-message --queue-url "$queue")"
expect '^soon$' "$(receive "$dead" Body)"

fifo="$(create cli.fifo --attributes FifoQueue=true,VisibilityTimeout=600,ContentBasedDeduplication=true)"
sqs send-message --queue-url "$fifo" --message-body one --message-group-id g
sqs send-message-batch --queue-url "$fifo" --entries Id=a,MessageBody=one,MessageGroupId=g Id=b,MessageBody=two,MessageGroupId=g
sqs delete-message --queue-url "$fifo" --receipt-handle "$(receive "$fifo" ReceiptHandle --max-number-of-messages 1)"
expect '^two$' "$(receive "$fifo" Body)"

expect AWS.SimpleQueueService.NonExistentQueue "$(sqs get-queue-url --queue-name missing 2>&1)"
expect SignatureDoesNotMatch "$(AWS_SECRET_ACCESS_KEY=wrong sqs list-queues 2>&1)"
