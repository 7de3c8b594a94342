import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/** Refuses small segments, as Confluent Cloud does, and every topic whose name ends in "reserved". */
public class SegmentPolicy implements CreateTopicPolicy {
    @Override
    public void validate(RequestMetadata request) {
        String bytes = request.configs().get("segment.bytes");
        if (bytes != null && Long.parseLong(bytes) < 52428800) {
            throw new PolicyViolationException("Segments must have 50 MiB at least.");
        }
        if (request.topic().endsWith("reserved")) {
            throw new PolicyViolationException("This name belongs to\nthe platform team.");
        }
    }

    @Override
    public void configure(Map<String, ?> settings) {}

    @Override
    public void close() {}
}
