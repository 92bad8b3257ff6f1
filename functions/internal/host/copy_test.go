package host_test

import (
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
)

// copyTable copies the table, as a restore does.
func (r *fixture) copyTable(name string) {
	r.t.Helper()
	ctx, client := r.t.Context(), r.Client()
	if err := dynamometa.CreateTable(ctx, client, name); err != nil {
		r.t.Fatal(err)
	}
	all, err := client.Scan(ctx, &dynamodb.ScanInput{TableName: aws.String(cloudtest.Table)})
	if err != nil {
		r.t.Fatal(err)
	}
	for _, item := range all.Items {
		if _, err := client.PutItem(ctx, &dynamodb.PutItemInput{TableName: &name, Item: item}); err != nil {
			r.t.Fatal(err)
		}
	}
}

func TestCompactorOfARestoredTableLeavesTheOriginalsMessages(t *testing.T) {
	simulated(t, func(r *fixture) {
		ctx := r.t.Context()
		if err := r.Compact(ctx); err != nil {
			r.t.Fatal(err)
		}
		r.copyTable("restored")
		if _, e := outcome(r.call("POST", "/v1/topics/t/messages", sequenced)); e.Code != "" {
			r.t.Fatal(e)
		}
		time.Sleep(30 * 24 * time.Hour) // the body is now old enough for the copy's orphan sweep

		err := r.another("restored", cloudtest.Bucket).Compact(ctx)
		if err == nil || !strings.Contains(err.Error(), "spillway takeover --aws --table restored --bucket "+cloudtest.Bucket) {
			r.t.Errorf("the run on the copy returns %v, want an error that names the takeover", err)
		}
		if err := r.Compact(ctx); err != nil {
			r.t.Errorf("the run on the original: %v", err)
		}
		if a := r.call("POST", "/v1/topics/t/subscriptions/s/claims", `{}`); !strings.Contains(a.Body, secretBody) {
			r.t.Errorf("the original's message is not delivered: %d %.300s", a.StatusCode, a.Body)
		}
	})
}
