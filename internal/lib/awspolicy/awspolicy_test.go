package awspolicy_test

import (
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/awspolicy"
)

func TestDenials(t *testing.T) {
	deny := func(condition string) string {
		return `{"Statement":[{"Effect":"Deny","Condition":` + condition + `}]}`
	}
	for name, tc := range map[string]struct {
		policy string
		// want has OnlyWithoutTLS for each denial.
		want []bool
	}{
		"no policy":           {"", nil},
		"no objects":          {`{"Statement":["Deny",null]}`, nil},
		"allow":               {`{"Statement":[{"Effect":"Allow","Sid":"Deny"}]}`, nil},
		"a single statement":  {`{"Statement":{"Effect":"Deny"}}`, []bool{false}},
		"after an allow":      {`{"statement":[{"Effect":"Allow"},{"effect":"deny"}]}`, []bool{false}},
		"TLS":                 {deny(`{"Bool":{"aws:SecureTransport":"false"}}`), []bool{true}},
		"TLS in another form": {deny(`{"BoolIfExists":{"aws:securetransport":[false]}}`), []bool{true}},
		"TLS, narrowed":       {deny(`{"Bool":{"aws:SecureTransport":"false","aws:PrincipalIsAWSService":"false"}}`), []bool{true}},
		"against TLS":         {deny(`{"Bool":{"aws:SecureTransport":"true"}}`), []bool{false}},
		"with or without TLS": {deny(`{"Bool":{"aws:SecureTransport":["false",true]}}`), []bool{false}},
		"another condition":   {deny(`{"Bool":{"aws:MultiFactorAuthPresent":"false"}}`), []bool{false}},
	} {
		t.Run(name, func(t *testing.T) {
			var got []bool
			for _, s := range awspolicy.Denials(tc.policy) {
				got = append(got, s.OnlyWithoutTLS())
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("got %v, want %v", got, tc.want)
			}
		})
	}
}
