package selector_test

import (
	"reflect"
	"testing"

	"idemproxy/internal/dedup/selector"
)

func TestWildcardValues(t *testing.T) {
	type values = map[string]string
	for _, tc := range []struct {
		pattern, target string
		want            values // nil if servers could disagree on the values
	}{
		{"/orders", "/orders", values{}},
		{"/", "/", values{}},
		{"/orders/{id}/pay", "/orders/7/pay?id=8/9", values{"id": "7"}},
		{"/orders/{id}/pay", "/ORDERS/Ab/p%61y/", values{"id": "Ab"}},
		{"/{shop}/{id}", "/a+b/c%20d%2Fe%3B", values{"shop": "a+b", "id": "c d/e;"}},
		{"/orders/{id}/", "/orders/7/items/1", values{"id": "7"}},
		{"/orders/{id}/{$}", "/orders/7/", values{"id": "7"}},
		{"/caf%C3%A9/{id}", "/caf%c3%a9/7", values{"id": "7"}},
		{"/files/{rest...}", "/files/a/b", values{"rest": "a/b"}},
		{"/files/{rest...}", "/files/", values{"rest": ""}},
		{"/files/{rest...}", "/", nil},
		{"/orders/{id}", "/orders", nil},
		{"/orders/{id}", "/carts/7", nil},
		{"/orders/{id}", "/orders//7", nil},
		{"/orders/{id}", "/orders/./7", nil},
		{"/orders/{id}", "/orders/6/%2e%2E/7", nil},
		{"/orders/{id}", "/orders/7;v=1", nil},
		{"/orders/{id}", "/orders/%zz", nil},
		{"/{id}", "*", nil},
		{"/{id}", "", nil},
	} {
		if got := selector.WildcardValues(tc.pattern, tc.target); !reflect.DeepEqual(got, tc.want) {
			t.Errorf("WildcardValues(%q, %q) = %#v, want %#v", tc.pattern, tc.target, got, tc.want)
		}
	}
}
