package dynamotest

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"

	"github.com/truora/minidyn/server"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
)

// partition is a copy of the items that have one partition key. Queries run on these copies, because minidyn parses and
// evaluates a query's condition once for every item of the table.
type partition struct {
	// items has a table of the same name as the original. It is nil until the first query.
	items *server.Server
	// stale has the keys that may have been written since the last query.
	stale map[itemKey]bool
}

type itemKey struct {
	PK stringValue `json:"pk"`
	SK stringValue `json:"sk"`
}

type stringValue struct{ S string }

// writeRequest has the fields of a request, or of a part of a transaction or batch, that name the items that it writes.
type writeRequest struct {
	TableName     string
	Key, Item     *itemKey
	TransactItems []map[string]writeRequest
	RequestItems  map[string][]map[string]writeRequest
}

// table has the partitions of a table by their keys.
type table map[string]*partition

func (t table) partition(pk string) *partition {
	if t[pk] == nil {
		t[pk] = &partition{stale: make(map[itemKey]bool)}
	}
	return t[pk]
}

// trackWrite records what a successful request has changed.
func (f *Server) trackWrite(op string, body []byte) {
	switch op {
	case "CreateTable":
		f.tables[mustDecode[writeRequest](body).TableName] = make(table)
	case "DeleteTable":
		delete(f.tables, mustDecode[writeRequest](body).TableName)
	case "PutItem", "UpdateItem", "DeleteItem", "TransactWriteItems", "BatchWriteItem":
		in := mustDecode[writeRequest](body)
		f.markStale(in.TableName, in)
		for _, item := range in.TransactItems {
			for _, write := range item {
				f.markStale(write.TableName, write)
			}
		}
		for name, items := range in.RequestItems {
			for _, item := range items {
				for _, write := range item {
					f.markStale(name, write)
				}
			}
		}
	}
}

func (f *Server) markStale(tableName string, write writeRequest) {
	for _, key := range []*itemKey{write.Key, write.Item} {
		if key != nil {
			f.tables[tableName].partition(key.PK.S).stale[*key] = true
		}
	}
}

// query runs a Query on the copy of its partition, or on the whole table if its condition does not begin with the
// partition key as the driver's do.
func (f *Server) query(ctx context.Context, body []byte) (int, []byte) {
	var in struct {
		TableName, KeyConditionExpression string
		ExpressionAttributeNames          map[string]string
		ExpressionAttributeValues         map[string]stringValue
	}
	err := json.Unmarshal(body, &in)
	words := strings.Fields(in.KeyConditionExpression)
	if err != nil || f.tables[in.TableName] == nil || len(words) < 3 || in.ExpressionAttributeNames[words[0]] != "pk" || words[1] != "=" {
		return call(ctx, f.inner, "Query", body)
	}
	p := f.tables[in.TableName].partition(in.ExpressionAttributeValues[words[2]].S)
	p.refresh(ctx, f.inner, in.TableName)
	return call(ctx, p.items, "Query", body)
}

// refresh copies the stale items from the original table.
func (p *partition) refresh(ctx context.Context, original *server.Server, tableName string) {
	if p.items == nil {
		p.items = server.NewServer()
		mustCall(ctx, p.items, "CreateTable", dynamometa.TableInput(tableName))
	}
	for key := range p.stale {
		byKey := map[string]any{"TableName": tableName, "Key": key}
		found := mustDecode[struct{ Item map[string]json.RawMessage }](mustCall(ctx, original, "GetItem", byKey))
		if len(found.Item) == 0 {
			mustCall(ctx, p.items, "DeleteItem", byKey)
		} else {
			mustCall(ctx, p.items, "PutItem", map[string]any{"TableName": tableName, "Item": found.Item})
		}
	}
	clear(p.stale)
}

func mustCall(ctx context.Context, db *server.Server, op string, in any) []byte {
	body, err := json.Marshal(in)
	if err != nil {
		panic(err)
	}
	status, response := call(ctx, db, op, body)
	if status != http.StatusOK {
		panic(fmt.Sprintf("%s: %s", op, response))
	}
	return response
}

// mustDecode decodes JSON that minidyn has written or accepted.
func mustDecode[T any](text []byte) (value T) {
	if err := json.Unmarshal(text, &value); err != nil {
		panic(err)
	}
	return value
}
