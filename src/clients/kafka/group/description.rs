//! Asks Kafka for the members of a group and their pipelines.
//!
//! This uses the older call, which asks every broker. librdkafka's `DescribeConsumerGroups` asks only the coordinator,
//! but aborts the process after it has timed out in an outage (version 2.12.1).

use bytes::Buf;
use rdkafka::groups::GroupMemberInfo;

use super::{GroupName, GroupPlace};
use crate::clients::kafka::admin::Admin;
use crate::clients::kafka::connection::no_answer;
use crate::clients::kafka::metadata::REQUEST;
use crate::model::group::GroupMember;

#[derive(Debug, Default)]
pub(super) struct GroupDescription {
    /// Sorted by name.
    pub(super) members: Vec<GroupMember>,
    pub(super) is_rebalancing: bool,
}

/// The description is empty if no machine has joined yet, or if the user may not see the group. This call blocks.
///
/// # Errors
/// The reason why there is no description, with the remedy.
pub(super) fn describe(admin: &Admin, place: &GroupPlace) -> Result<GroupDescription, String> {
    let id = place.name.id();
    let list = admin.client.inner().fetch_group_list(Some(&id), REQUEST);
    // A failed request for metadata also makes the client learn its brokers again.
    let list = list.map_err(|error| match admin.cluster(None) {
        Ok(_) => format!("a broker does not list its groups ({error}): check the brokers"),
        Err(_) => no_answer(admin.brokers()),
    })?;
    let Some(group) = list.groups().first() else {
        return Ok(GroupDescription::default());
    };
    let mut members: Vec<GroupMember> = group
        .members()
        .iter()
        .map(|member| member_of(member, &place.name))
        .collect();
    members.sort();
    Ok(GroupDescription {
        members,
        is_rebalancing: group.state().ends_with("Rebalance"),
    })
}

fn member_of(member: &GroupMemberInfo, group: &GroupName) -> GroupMember {
    let topics = member.assignment().and_then(assigned_topics).unwrap_or_default();
    GroupMember {
        name: member.client_id().to_owned(),
        // Kafka writes an address with a slash in front.
        host: member.client_host().trim_start_matches('/').to_owned(),
        pipelines: topics
            .into_iter()
            .filter_map(|topic| group.pipeline_of(topic))
            .collect(),
    }
}

/// Reads a consumer's assignment: a version, and a list of topics, each with a list of partitions. Returns `None` if
/// the bytes are something else. They are empty during a rebalance.
fn assigned_topics(mut bytes: &[u8]) -> Option<Vec<&str>> {
    bytes.try_get_i16().ok()?;
    let mut topics = Vec::new();
    for _ in 0..bytes.try_get_u32().ok()? {
        let length = bytes.try_get_u16().ok()?;
        let topic = str::from_utf8(bytes.split_off(..usize::from(length))?).ok()?;
        let partitions = usize::try_from(bytes.try_get_u32().ok()?).ok()?;
        bytes.split_off(..partitions.checked_mul(size_of::<i32>())?)?;
        topics.extend((partitions > 0).then_some(topic));
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_names_the_topics_that_have_a_partition() {
        let bytes = b"\0\0\0\0\0\x03\0\x01a\0\0\0\x01\0\0\0\0\0\x01b\0\0\0\0\0\x02cd\0\0\0\x01\0\0\0\0";
        assert_eq!(assigned_topics(bytes).unwrap(), ["a", "cd"]);
        for end in 0..bytes.len() {
            assert_eq!(assigned_topics(&bytes[..end]), None, "{end}");
        }
        assert_eq!(assigned_topics(b"\0\0\xff\xff\xff\xff\0\0\xff\xff\xff\xff"), None);
    }
}
