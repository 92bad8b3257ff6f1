package sqsapi

import (
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs/schemas"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/traits"
)

func TestErrorsMatchTheServiceModel(t *testing.T) {
	for kind, schema := range map[errorKind]*smithy.Schema{
		errIDsNotDistinct: schemas.BatchEntryIdsNotDistinct, errBatchTooLong: schemas.BatchRequestTooLong,
		errEmptyBatch: schemas.EmptyBatchRequest, errAddress: schemas.InvalidAddress, errAttributeName: schemas.InvalidAttributeName,
		errAttributeValue: schemas.InvalidAttributeValue, errEntryID: schemas.InvalidBatchEntryId,
		errContents: schemas.InvalidMessageContents, errOverLimit: schemas.OverLimit, errPurgeInProgress: schemas.PurgeQueueInProgress,
		errDeletedRecently: schemas.QueueDeletedRecently, errNoQueue: schemas.QueueDoesNotExist, errNameExists: schemas.QueueNameExists,
		errHandle: schemas.ReceiptHandleIsInvalid, errThrottled: schemas.RequestThrottled, errNoResource: schemas.ResourceNotFoundException,
		errTooManyEntries: schemas.TooManyEntriesInBatchRequest, errUnsupported: schemas.UnsupportedOperation,
	} {
		id := schema.ID()
		want := errorKind{400, id.Namespace + "#" + id.Name, id.Name}
		if query, ok := smithy.SchemaTrait[*traits.AWSQueryError](schema); ok {
			want.status, want.code = query.StatusCode, query.ErrorCode
		}
		if kind != want {
			t.Errorf("got %v, want %v", kind, want)
		}
	}
}
