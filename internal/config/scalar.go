package config

import (
	"encoding"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/setting"
)

// setScalar parses text and stores the result in field, according to the field's type. Errors never
// include the input, because it may be a secret.
func setScalar(field reflect.Value, text string) error {
	if field.Kind() == reflect.Pointer {
		inner := reflect.New(field.Type().Elem())
		if err := setScalar(inner.Elem(), text); err != nil {
			return err
		}
		field.Set(inner)
		return nil
	}
	if u, ok := field.Addr().Interface().(encoding.TextUnmarshaler); ok {
		return u.UnmarshalText([]byte(text))
	}
	switch {
	case field.Type() == reflect.TypeFor[time.Duration]():
		return setDuration(field, text)
	case field.Kind() == reflect.String:
		field.SetString(text)
	case field.Kind() == reflect.Bool:
		if text != "true" && text != "false" {
			return errors.New("must be true or false")
		}
		field.SetBool(text == "true")
	case field.CanInt():
		n, err := strconv.ParseInt(text, 10, field.Type().Bits())
		if err != nil {
			return errors.New("must be a whole number, such as 100")
		}
		field.SetInt(n)
	case field.CanFloat():
		f, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return errors.New("must be a number, such as 0.5")
		}
		field.SetFloat(f)
	default:
		return fmt.Errorf("unsupported setting type %s", field.Type())
	}
	return nil
}

func setDuration(field reflect.Value, text string) error {
	d, err := setting.ParseDuration(text)
	if err == nil {
		field.SetInt(int64(d))
		return nil
	}
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		return errors.New("a duration needs a unit, as in 30s, 15m, or 24h")
	}
	return errors.New("invalid duration; use the units d, h, m, s, or ms, as in 7d, 1m30s, or 500ms")
}

// isScalar reports whether values of type t are written as a YAML scalar.
func isScalar(t reflect.Type) bool {
	if t.Kind() == reflect.Pointer {
		return isScalar(t.Elem())
	}
	composite := t.Kind() == reflect.Struct || t.Kind() == reflect.Slice || t.Kind() == reflect.Map
	return isText(t) || !composite
}

// isText reports whether values of type t decode themselves from text.
func isText(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

// mayBeEmpty reports whether a key of type t needs no value, because t is a section or a list of
// sections.
func mayBeEmpty(t reflect.Type) bool {
	isSection := t.Kind() == reflect.Struct && !isScalar(t)
	return isSection || isSections(t)
}

// isSections reports whether t is a list of sections, such as routes.
func isSections(t reflect.Type) bool {
	return t.Kind() == reflect.Slice && !isScalar(t) && !isScalar(t.Elem())
}

// isNames reports whether t is a list that may be abbreviated to a single scalar.
func isNames(t reflect.Type) bool { return t == reflect.TypeFor[policy.Names]() }
