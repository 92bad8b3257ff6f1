package dynamotest

import (
	"context"
	"net/http/httptest"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
)

// Open returns a store on a new in-process table. The table never expires records.
func Open(t testing.TB) *dynamometa.Store {
	t.Helper()
	const table = "spillway"
	srv := httptest.NewServer(New())
	t.Cleanup(srv.Close)
	c := dynamodb.New(dynamodb.Options{
		Region: "us-east-1", BaseEndpoint: aws.String(srv.URL),
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
		}),
	})
	if err := dynamometa.CreateTable(t.Context(), c, table); err != nil {
		t.Fatal(err)
	}
	return dynamometa.New(c, table, dynamometa.Options{})
}
