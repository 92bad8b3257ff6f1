package dynamotest

import (
	"encoding/json"
	"net/http"
	"reflect"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
)

func TestQuerySeesEveryKindOfWrite(t *testing.T) {
	const (
		key   = `{"pk":{"S":"p"},"sk":{"S":"s"}}`
		item  = `"TableName":"test","Item":` + key
		byKey = `"TableName":"test","Key":` + key
		query = `{"TableName":"test","ConsistentRead":true,"KeyConditionExpression":"#0 = :0",
			"ExpressionAttributeNames":{"#0":"pk"},"ExpressionAttributeValues":{":0":{"S":"p"}}}`
	)
	create, err := json.Marshal(dynamometa.TableInput("test"))
	if err != nil {
		t.Fatal(err)
	}
	f := New()
	for _, step := range []struct{ op, body string }{
		{"CreateTable", string(create)},
		{"PutItem", `{` + item + `}`},
		{"UpdateItem", `{` + byKey + `,"UpdateExpression":"SET v = :0","ExpressionAttributeValues":{":0":{"N":"1"}}}`},
		{"DeleteItem", `{` + byKey + `}`},
		{"TransactWriteItems", `{"TransactItems":[{"Put":{` + item + `}}]}`},
		{"BatchWriteItem", `{"RequestItems":{"test":[{"DeleteRequest":{"Key":` + key + `}}]}}`},
		{"DeleteTable", `{"TableName":"test"}`},
	} {
		if status, response := f.do(t.Context(), step.op, []byte(step.body)); status != http.StatusOK {
			t.Fatalf("%s: %s", step.op, response)
		}
		_, got := f.do(t.Context(), "Query", []byte(query))
		_, want := call(t.Context(), f.inner, "Query", []byte(query))
		if !reflect.DeepEqual(mustDecode[any](got), mustDecode[any](want)) {
			t.Errorf("after %s: got %s, but the whole table returns %s", step.op, got, want)
		}
	}
}
