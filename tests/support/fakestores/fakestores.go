// Package fakestores serves the tables and buckets of an AWS account from memory, for tests of the commands that deploy on them.
// It does not check signatures or permissions.
package fakestores

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
)

// Region is that of Account.Config.
const Region = "eu-west-1"

// Account has tables and buckets. It is an http.Handler for DynamoDB and S3.
type Account struct {
	// Config leads to the account.
	Config aws.Config

	t          *testing.T
	dynamo, s3 http.Handler
	buckets    *s3mem.Backend
	// descriptions has JSON that replaces a table's description, by name. denied has the refused actions.
	descriptions, denied sync.Map
}

// New returns an empty account.
func New(t *testing.T) *Account {
	a := &Account{t: t, dynamo: dynamotest.New()}
	a.s3, a.buckets = fakes3.New(t)
	server := httptest.NewServer(a)
	t.Cleanup(server.Close)
	a.Config = aws.Config{Region: Region, BaseEndpoint: &server.URL, Credentials: credentials.NewStaticCredentialsProvider("A", "s", "")}
	return a
}

// Handles reports whether a request is for a table, or for the objects of one of the account's buckets.
func (a *Account) Handles(r *http.Request) bool {
	bucket, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	exists, _ := a.buckets.BucketExists(bucket) // a memory backend does not fail
	return strings.HasPrefix(r.Header.Get("X-Amz-Target"), "DynamoDB") || exists && !r.URL.Query().Has("policy")
}

// ServeHTTP implements http.Handler.
func (a *Account) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, action, isDynamo := strings.Cut(r.Header.Get("X-Amz-Target"), ".")
	_, denied := a.denied.Load(cmp.Or(action, r.Method))
	if !isDynamo {
		if denied {
			http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
			return
		}
		a.s3.ServeHTTP(w, r)
		return
	}
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	var request struct{ TableName string }
	_ = json.Unmarshal(body, &request) // the table reports an invalid request
	switch description, ok := a.descriptions.Load(request.TableName); {
	case denied:
		http.Error(w, `{"__type":"AccessDeniedException"}`, http.StatusBadRequest)
	case ok && action == "DescribeTable":
		_, _ = fmt.Fprintf(w, `{"Table":%s}`, description)
	default:
		a.dynamo.ServeHTTP(w, r)
	}
}

// Describe sets the JSON description of a table.
func (a *Account) Describe(table, description string) { a.descriptions.Store(table, description) }

// DemandKey makes all buckets deny writes that do not name a KMS key. Call it while no request is running.
func (a *Account) DemandKey(kmsKey string) { a.s3 = fakes3.DemandKey(a.s3, kmsKey) }

// Deny refuses actions of DynamoDB, and HTTP methods of S3.
func (a *Account) Deny(actions ...string) {
	for _, action := range actions {
		a.denied.Store(action, true)
	}
}

func (a *Account) must(err error) {
	a.t.Helper()
	if err != nil {
		a.t.Fatal(err)
	}
}

// Open returns the stores of a table and a bucket.
func (a *Account) Open(table, bucket string) *cloud.Stores {
	a.t.Helper()
	stores, err := cloud.New(a.Config, cloud.Config{Table: table, Bucket: bucket, Region: Region})
	a.must(err)
	return stores
}

// Deploy creates a table that has the queue "jobs", and is the chosen store of a new bucket.
func (a *Account) Deploy(table, bucket string) {
	a.t.Helper()
	a.DeployWithoutToken(table, bucket)
	a.must(a.Open(table, bucket).BucketOwner().Gate().TakeOver(a.t.Context()))
}

// DeployWithoutToken is like Deploy, but leaves the stores as a version without the deletion gate did: no store is chosen.
func (a *Account) DeployWithoutToken(table, bucket string) {
	a.t.Helper()
	ctx, stores := a.t.Context(), a.Open(table, bucket)
	a.must(dynamometa.CreateTable(ctx, dynamodb.NewFromConfig(a.Config), table))
	a.must(a.buckets.CreateBucket(bucket))
	a.must(stores.BucketOwner().Claim(ctx))
	a.must(meta.Commit(ctx, stores.Meta, meta.Delete{Key: record.DeletionGateKey()}))
	sys := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob})
	_, _, err := sys.Topics.Create(ctx, "jobs", topics.Defaults())
	a.must(err)
	_, _, err = sys.Topics.CreateSubscription(ctx, "jobs", record.SQSSubscription, topics.SubscriptionDefaults(), topics.Start{})
	a.must(err)
}

// Copy creates a table with the items of another.
func (a *Account) Copy(from, to string) {
	a.t.Helper()
	ctx, client := a.t.Context(), dynamodb.NewFromConfig(a.Config)
	a.must(dynamometa.CreateTable(ctx, client, to))
	for pages := dynamodb.NewScanPaginator(client, &dynamodb.ScanInput{TableName: &from, ConsistentRead: aws.Bool(true)}); pages.HasMorePages(); {
		page, err := pages.NextPage(ctx)
		a.must(err)
		for _, item := range page.Items {
			_, err := client.PutItem(ctx, &dynamodb.PutItemInput{TableName: &to, Item: item})
			a.must(err)
		}
	}
}

// Chosen returns the name of the bucket's chosen store, as in "table orders", or "". table is any that belongs to the bucket.
func (a *Account) Chosen(table, bucket string) string {
	a.t.Helper()
	status, err := a.Open(table, bucket).BucketOwner().Gate().Check(a.t.Context())
	a.must(err)
	return status.Chosen
}

// Epoch returns the epoch of the queue "jobs", which new segments increase.
func (a *Account) Epoch(table, bucket string) queue.Epoch {
	a.t.Helper()
	stores := a.Open(table, bucket)
	m, err := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob}).Catalog.Reload(a.t.Context(), "jobs")
	a.must(err)
	return m.Topic.Epoch
}
