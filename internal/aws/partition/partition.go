// Package partition builds the URLs of regional AWS services, for the requests that Spillway signs and sends without a service client.
//
// Vocabulary: a partition is a group of regions with its own DNS suffix, such as China or the European Sovereign Cloud.
//
// Invariants: the suffixes are those of the SDK's partitions.json, which the SDK does not export; a test compares them.
//
// Non-goals: FIPS and dual-stack endpoints.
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
