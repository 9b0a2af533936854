"""Takes metrics over OTLP/HTTP, strictly by OpenTelemetry's definitions, and prints a line for each point."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from time import time

from google.protobuf.json_format import Parse
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest


def named(attributes):
    return {it.key: it.value.string_value for it in attributes}


class Collector(BaseHTTPRequestHandler):
    def do_POST(self):
        assert (self.path, self.headers["Content-Type"]) == ("/v1/metrics", "application/json")
        [sent] = Parse(self.rfile.read(int(self.headers["Content-Length"])), ExportMetricsServiceRequest()).resource_metrics
        node = named(sent.resource.attributes)["service.instance.id"]
        for metric in sent.scope_metrics[0].metrics:
            kind = metric.WhichOneof("data")
            for point in getattr(metric, kind).data_points:
                assert abs(point.time_unix_nano / 1e9 - time()) < 600
                print(node, kind, metric.name, *named(point.attributes).values(), point.as_double, flush=True)
        self.send_response(200)
        self.end_headers()


HTTPServer(("127.0.0.1", 4318), Collector).serve_forever()
