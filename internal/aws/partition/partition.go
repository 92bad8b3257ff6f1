// Package partition builds the URLs of regional AWS services, for requests that Spillway signs and sends without a
// service client. A partition is a group of regions with its own DNS suffix, such as China or the European Sovereign
// Cloud.
//
// The suffixes are copied from the SDK's unexported partitions.json; a test compares them. FIPS and dual-stack
// endpoints are not supported.
package partition

import "strings"

// suffixes maps the prefix of a region's name to its partition's DNS suffix. All other regions, GovCloud included, use amazonaws.com.
var suffixes = []struct{ regionPrefix, dns string }{
	{"cn-", "amazonaws.com.cn"},
	{"eusc-", "amazonaws.eu"},
	{"us-iso-", "c2s.ic.gov"},
	{"us-isob-", "sc2s.sgov.gov"},
	{"eu-isoe-", "cloud.adc-e.uk"},
	{"us-isof-", "csp.hci.ic.gov"},
}

// URL is the endpoint of a service, such as "lambda", in a region.
func URL(service, region string) string {
	dns := "amazonaws.com"
	for _, s := range suffixes {
		if strings.HasPrefix(region, s.regionPrefix) {
			dns = s.dns
		}
	}
	return "https://" + service + "." + region + "." + dns
}
