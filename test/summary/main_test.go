package main

import (
	"strings"
	"testing"
)

func TestSummarize(t *testing.T) {
	const input = `{"Action":"start","Package":"a"}
{"Action":"output","Package":"a","Test":"TestPass","Output":"    a_test.go:1: noise\n"}
{"Action":"pass","Package":"a","Test":"TestPass"}
{"Action":"output","Package":"a","Test":"TestSkip","Output":"    a_test.go:2: initdb is not installed\n"}
{"Action":"skip","Package":"a","Test":"TestSkip"}
{"Action":"output","Package":"a","Output":"PASS\n"}
{"Action":"output","Package":"a","Output":"ok a\n"}
{"Action":"pass","Package":"a"}
not JSON
{"Action":"start","Package":"b"}
{"Action":"output","Package":"b","Test":"TestFail","Output":"=== RUN   TestFail\n"}
{"Action":"output","Package":"b","Test":"TestFail","Output":"--- FAIL: TestFail\n"}
{"Action":"fail","Package":"b","Test":"TestFail"}
{"Action":"output","Package":"b","Test":"TestHang","Output":"panic: test timed out\n"}
{"Action":"output","Package":"b","Output":"FAIL b\n"}
{"Action":"fail","Package":"b"}
`
	const want = `ok a
not JSON
--- FAIL: TestFail
panic: test timed out
FAIL b

Skipped tests: 1
    1  initdb is not installed
`
	var got strings.Builder
	summarize(&got, strings.NewReader(input))
	if got.String() != want {
		t.Errorf("got:\n%s\nwant:\n%s", &got, want)
	}
}
