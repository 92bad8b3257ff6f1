package sqsapi_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
)

const (
	denial    = `{"Effect":"Deny","Principal":"*","Action":"sqs:ReceiveMessage"}`
	tlsDenial = `{"Effect":"Deny","Principal":"*","Action":"sqs:*","Condition":{"Bool":{"aws:SecureTransport":"false"}}}`
	allowance = `{"Effect":"Allow","Principal":"*","Action":"sqs:SendMessage"}`
)

func policyOf(statements string) string { return `{"Statement":[` + statements + `]}` }

func TestDenialsAndKeys(t *testing.T) {
	const key, policy = "KmsMasterKeyId", "Policy"
	for name, c := range map[string]struct {
		guards           sqsapi.Guards
		attribute, value string
		// advice is empty if the value is accepted.
		advice string
	}{
		"a denial":              {attribute: policy, value: policyOf(allowance + "," + denial), advice: "rights and prefixes of keys"},
		"a denial beside TLS":   {attribute: policy, value: policyOf(tlsDenial + "," + denial), advice: "rights and prefixes of keys"},
		"a denial on a stack":   {sqsapi.Guards{HasKey: true}, policy, policyOf(denial), "rights and prefixes of keys"},
		"a denial in test mode": {sqsapi.Guards{Off: true}, policy, policyOf(denial), ""},
		"TLS":                   {attribute: policy, value: policyOf(allowance + "," + tlsDenial)},
		"a key":                 {attribute: key, value: "alias/orders", advice: "encrypt the server's disk"},
		"a key's ARN":           {attribute: key, value: "arn:aws:kms:us-east-1:000000000000:key/1234", advice: "encrypt the server's disk"},
		"a key on a stack":      {sqsapi.Guards{HasKey: true}, key, "alias/orders", ""},
		"a key in test mode":    {sqsapi.Guards{Off: true}, key, "alias/orders", ""},
		"AWS's key":             {attribute: key, value: "alias/aws/sqs"},
		"the ARN of AWS's key":  {attribute: key, value: "arn:aws:kms:us-east-1:000000000000:alias/aws/sqs"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.api.Guards = c.guards
				q, creation := f.create("q"), fields{"QueueName": "new", "Attributes": texts{c.attribute: c.value}}
				before := f.attributes(q)
				got := []string{f.setAttribute(q, c.attribute, c.value), f.errorCode("CreateQueue", creation), f.errorCode("GetQueueUrl", fields{"QueueName": "new"})}
				if c.advice == "" {
					f.wantEqual(got, []string{"", "", ""})
					f.wantEqual(f.attributes(q)[c.attribute], c.value)
					return
				}
				f.wantEqual(got, []string{"InvalidAttributeValue", "InvalidAttributeValue", noQueue})
				f.wantEqual(f.attributes(q), before)
				f.wantContains(f.serve(jsonRequest("CreateQueue", creation)).Body.String(), c.advice)
			})
		})
	}
}

func TestStoredDenialsAndKeysCanBeSetAgain(t *testing.T) {
	simulate(t, func(f *fixture) {
		stored := []string{"Policy", policyOf(denial), "KmsMasterKeyId", "alias/orders"}
		f.api.Guards.Off = true
		q := f.create("q", stored...)
		f.api.Guards.Off = false
		f.create("q", stored...)
		f.wantEqual(f.setAttribute(q, "KmsMasterKeyId", "alias/orders"), "")
		f.wantEqual(f.setAttribute(q, "Policy", policyOf(allowance+", "+denial)), "")
		f.wantEqual(f.errorCode("AddPermission", fields{"QueueUrl": q, "Label": "l", "AWSAccountIds": []string{"123456789012"}, "Actions": []string{"*"}}), "")
		f.wantEqual(f.setAttribute(q, "KmsMasterKeyId", "alias/other"), "InvalidAttributeValue")
		f.wantEqual(f.setAttribute(q, "Policy", policyOf(denial+`,{"Effect":"Deny"}`)), "InvalidAttributeValue")
	})
}
