// Package compose tests the files in deploy/docker without a Docker engine. It loads each compose
// file strictly, as docker compose does, checks the containers' privileges field by field, and
// validates each mounted file with the program that reads it. Package docker covers
// their runtime behavior, with a real engine.
package compose
