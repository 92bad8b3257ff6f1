package sqsapi

import (
	"net/http"
	"reflect"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/transport/awsapi"
)

func isForm(r *http.Request) bool {
	return strings.HasPrefix(strings.ToLower(r.Header.Get("Content-Type")), "application/x-www-form-urlencoded")
}

var querySchema = sync.OnceValue(func() awsapi.Schema { return awsapi.NewSchema(reflect.TypeFor[input](), reflect.TypeFor[entry]()) })

func (c *request) decodeQuery() error {
	query, name, err := awsapi.ParseQuery(c.x.Request, c.x.Body)
	if err != nil {
		return err
	}
	if err := c.selectAction(name); err != nil {
		return err
	}
	return query.Decode(querySchema(), &c.in)
}
