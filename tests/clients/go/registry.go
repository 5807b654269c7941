package main

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
)

func value[T any](result T, err error) T {
	must(err, "a registry request")
	return result
}

func prints(found any, expected string) {
	check(strings.Contains(fmt.Sprint(found), expected), "%v lacks %s", found, expected)
}

// registry reads a record of the Python scenario `serializers`, and calls the registry at the URL in the third argument.
func registry(ctx context.Context, bootstrap string) {
	api := value(sr.NewClient(sr.URLs(os.Args[3])))
	consumer := client(bootstrap, kgo.ConsumeTopics("json"))
	defer consumer.Close()
	id, payload, err := new(sr.ConfluentHeader).DecodeID(consumer.PollRecords(ctx, 1).Records()[0].Value)
	must(err, "decode the id")
	prints(string(payload), "250")
	prints(value(api.SchemaByID(ctx, id)).References, "price.json")
	prints(value(api.SchemaReferences(ctx, "price.json", 1)), "json-value")

	subject, schema := "go/a+b", sr.Schema{Schema: `{"type": "float"}`}
	stored := value(api.CreateSchema(ctx, subject, schema))
	prints(value(api.RegisterSchema(ctx, subject, schema, -1, -1)), fmt.Sprint(stored.ID))
	prints(value(api.SupportedTypes(ctx)), "PROTOBUF")
	prints(value(api.Contexts(ctx)), "[.]")
	prints(value(api.Subjects(ctx)), subject)
	prints(value(api.SchemaByGUID(ctx, stored.GUID)), "float")
	prints(value(api.SchemaIDsByGUID(ctx, stored.GUID)), fmt.Sprint(stored.ID))
	prints(value(api.SchemaTextByID(ctx, stored.ID)), `"float"`)
	prints(value(api.SubjectsByID(ctx, stored.ID)), subject)
	prints(value(api.SchemaVersionsByID(ctx, stored.ID)), subject+" 1")
	prints(value(api.SchemaUsagesByID(ctx, stored.ID)), subject)
	prints(value(api.SubjectVersions(ctx, subject)), "[1]")
	prints(value(api.SchemaByVersion(ctx, subject, -1)), "float")
	prints(value(api.SchemaTextByVersion(ctx, subject, 1)), `"float"`)
	prints(value(api.AllSchemas(ctx)), subject)
	prints(value(api.Schemas(ctx, subject)), "float")
	prints(value(api.LookupSchema(ctx, subject, schema)), subject)
	prints(value(api.CheckCompatibility(sr.WithParams(ctx, sr.Verbose), subject, -2, sr.Schema{Schema: `"int"`})), "TYPE_MISMATCH")
	prints(api.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatFull}, subject)[0].Level, "FULL")
	prints(api.Compatibility(ctx, subject)[0].Level, "FULL")
	must(api.ResetCompatibility(ctx, subject)[0].Err, "reset the level")
	must(api.DeleteSchema(ctx, subject, 1, sr.SoftDelete), "delete a version")
	prints(value(api.DeleteSubject(ctx, subject, sr.HardDelete)), "[1]")
	must(api.SetMode(ctx, sr.ModeImport, subject)[0].Err, "set the mode")
	prints(api.Mode(ctx, subject)[0].Mode, "IMPORT")
	prints(value(api.CreateSchemaWithIDAndVersion(ctx, subject, schema, 500, 7)), "7 500")
	must(api.ResetMode(ctx, subject)[0].Err, "reset the mode")
	prints(api.DeleteContext(ctx, "other"), "not supported")
}
