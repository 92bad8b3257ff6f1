//go:build localstack

package fleet

import (
	"context"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestTableExpiresPayloads: the table removes payload records by itself once they have expired, and no others.
func TestTableExpiresPayloads(t *testing.T) {
	table, _ := newStores(t)
	cfg, err := config.LoadDefaultConfig(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	client := dynamodb.NewFromConfig(cfg)
	_, err = client.UpdateTimeToLive(t.Context(), &dynamodb.UpdateTimeToLiveInput{
		TableName: &table, TimeToLiveSpecification: &types.TimeToLiveSpecification{AttributeName: aws.String(dynamometa.TTLAttribute), Enabled: aws.Bool(true)},
	})
	if err != nil {
		t.Fatal(err)
	}
	store, now := dynamometa.New(client, table, dynamometa.Options{}), queue.MillisOf(time.Now())
	put := func(id string) meta.Key {
		p := &record.Payload{ID: id, Data: []byte("x")}
		if _, err := store.Apply(t.Context(), meta.Put{Record: p, Version: 1}); err != nil {
			t.Fatal(err)
		}
		return p.Key()
	}
	kept := []meta.Key{put(record.PayloadID(now, "for-ever")), put(record.ExpiringPayloadID(now, time.Minute, "later"))}
	old := put(record.ExpiringPayloadID(now.Add(-24*time.Hour), time.Hour, "old"))
	for end := time.Now().Add(3 * time.Minute); ; time.Sleep(time.Second) {
		if _, err := store.Get(t.Context(), old); queue.Is(err, queue.KindNotFound) {
			break
		}
		if time.Now().After(end) {
			t.Fatal("an expired record is still there")
		}
		removeExpired(t.Context(), newClient(t))
	}
	for _, key := range kept {
		if _, err := store.Get(t.Context(), key); err != nil {
			t.Error(err)
		}
	}
}

// removeExpired triggers LocalStack's hourly TTL sweep. MiniStack has no such endpoint and sweeps every minute.
func removeExpired(ctx context.Context, client *http.Client) {
	req, err := http.NewRequestWithContext(ctx, http.MethodDelete, os.Getenv("AWS_ENDPOINT_URL")+"/_aws/dynamodb/expired", http.NoBody)
	if err != nil {
		return
	}
	if resp, err := client.Do(req); err == nil {
		_ = resp.Body.Close()
	}
}
