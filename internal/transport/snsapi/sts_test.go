package snsapi_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/sqsauth"
)

// Do lets an AWS SDK call the fixture's handler.
func (f *fixture) Do(r *http.Request) (*http.Response, error) {
	r.Host = r.URL.Host
	return f.serve(r).Result(), nil
}

func TestGetCallerIdentity(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.api.Account = "123456789012"
		client := func(secret string) *sts.Client {
			return sts.New(sts.Options{
				BaseEndpoint: new("http://127.0.0.1:8080"), Region: "eu-west-1", HTTPClient: f,
				Credentials: credentials.NewStaticCredentialsProvider("key", secret, ""),
			})
		}
		identity := func(secret string) string {
			out, err := client(secret).GetCallerIdentity(f.Context(), nil)
			if err != nil {
				return err.Error()
			}
			return fmt.Sprint(*out.Account, " ", *out.Arn, " ", *out.UserId)
		}
		wantContains := func(got, want string) {
			f.Helper()
			if !strings.Contains(got, want) {
				f.Errorf("got %s, want %s", got, want)
			}
		}
		f.wantEqual(identity("any"), "123456789012 arn:aws:iam::123456789012:root 123456789012")
		link := httptest.NewRequest("GET", "http://127.0.0.1:8080/?Action=GetCallerIdentity", http.NoBody)
		f.wantEqual(f.serve(link).text("Account"), "123456789012")

		key := &rest.Token{Name: "shop", Secret: "secret", Prefixes: []string{"a-"}}
		f.api.Authenticate = func(r *http.Request, body []byte) (*rest.Token, error) {
			return sqsauth.Keys{"key": key}.Verify(r, body, time.Now())
		}
		for _, right := range []rest.Right{rest.RightSend, rest.RightConsume, rest.RightRead, rest.RightMonitor, rest.RightAdmin} {
			key.Rights = []rest.Right{right}
			f.wantEqual(identity("secret"), "123456789012 arn:aws:iam::123456789012:user/shop shop")
		}
		wantContains(identity("wrong"), "SignatureDoesNotMatch: The request signature")
		f.wantEqual(f.serve(link).text("Code"), "MissingAuthenticationToken")

		_, err := client("secret").GetSessionToken(f.Context(), nil)
		wantContains(fmt.Sprint(err), "InvalidAction: The action GetSessionToken is not valid for this endpoint. Of STS")
		unsigned := f.serve(formRequest("AssumeRoleWithWebIdentity", "Version=2011-06-15"))
		wantContains(unsigned.Body.String(), `<ErrorResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><Error><Type>Sender</Type><Code>InvalidAction`)

		f.api.Authenticate = nil
		wantContains(identity("secret"), "AccessDenied: This server has no keys")
	})
}
