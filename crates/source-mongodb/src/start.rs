//! Finds where a connection begins. The server would accept the time of any other server's checkpoint, and would skip
//! the events before it.

use std::sync::Arc;

use tailpost_config::{MongodbSourceConfig, MongodbStart};
use tailpost_core::position::{Checkpoint, ClusterTime, LogPosition, MongodbIdentity, MongodbPosition};
use tailpost_source::SourceError;
use tailpost_source::start::{WantedPosition, WantedStart};

use super::MongodbError;
use super::change_stream::LandmarkSearch;
use super::collections::Collection;
use super::server::{MongodbServer, Topology};

/// A checkpoint must stay small.
const MAX_UUIDS: usize = 8;

/// The server's present state. It must be read after the checkpoint, which another instance may have moved.
pub(crate) struct ServerFacts {
    pub(crate) topology: Topology,
    pub(crate) collections: Vec<Collection>,
}

impl ServerFacts {
    pub(crate) async fn query(server: &MongodbServer, config: &MongodbSourceConfig) -> Result<Self, MongodbError> {
        // A router learns the shards' times from their answers.
        let collections = server.list_collections(&config.outbox).await?;
        let topology = server.query_topology().await?;
        Ok(Self { topology, collections })
    }

    fn uuids(&self) -> impl Iterator<Item = &String> {
        self.collections
            .iter()
            .filter_map(|collection| collection.uuid.as_ref())
    }

    pub(crate) fn identity(&self) -> Arc<MongodbIdentity> {
        Arc::new(MongodbIdentity {
            members: self.topology.members.clone(),
            collections: self.uuids().take(MAX_UUIDS).cloned().collect(),
        })
    }

    fn has_collection_of(&self, saved: &MongodbIdentity) -> bool {
        self.uuids().any(|uuid| saved.collections.contains(uuid))
    }

    /// Whether no member is where it was. The server may then be a copy that has run beside the original.
    fn has_moved_from(&self, saved: &MongodbIdentity) -> bool {
        let members = &self.topology.members;
        !saved.members.is_empty() && !members.iter().any(|member| saved.members.contains(member))
    }

    /// The position from which this server continues the checkpoint's history. Does no I/O.
    fn judge_history(
        &self,
        saved: &MongodbPosition,
        landmark: LandmarkSearch,
    ) -> Result<MongodbPosition, MongodbError> {
        let has_moved = self.has_moved_from(&saved.server);
        let sign = match (landmark, &saved.landmark) {
            (LandmarkSearch::Missing, _) => "its oplog lacks the last published event",
            // A copy can have events of its own between the last published transaction and the checkpoint's time.
            (LandmarkSearch::Found, Some(landmark)) if has_moved && saved.time > landmark.time => {
                return Ok(MongodbPosition {
                    time: landmark.time.next(),
                    token: None,
                    ..saved.clone()
                });
            }
            (LandmarkSearch::Found, _) => return Ok(saved.clone()),
            _ if has_moved => "none of its members has an address from the checkpoint",
            _ if !saved.server.collections.is_empty() && !self.has_collection_of(&saved.server) => {
                "none of its outboxes has a UUID from the checkpoint"
            }
            _ => return Ok(saved.clone()),
        };
        Err(MongodbError::OtherHistory { sign })
    }
}

/// A server, and the pipeline that wants to read it.
#[derive(Clone, Copy)]
pub(crate) struct OplogStart<'a> {
    pub(crate) server: &'a MongodbServer,
    pub(crate) config: &'a MongodbSourceConfig,
    pub(crate) facts: &'a ServerFacts,
}

impl OplogStart<'_> {
    /// See [`LogServer::inspect`](tailpost_source::start::LogServer::inspect).
    pub(crate) async fn find_position(
        self,
        wanted: &WantedStart,
        gaps: &mut Vec<SourceError>,
    ) -> Result<MongodbPosition, MongodbError> {
        let mut position = match (wanted.position, wanted.saved_position()) {
            (WantedPosition::LogEnd, _) => MongodbPosition::before(self.facts.topology.end),
            (WantedPosition::RestOfLog, None) => self.resolve_start(MongodbStart::Earliest).await?,
            (_, None) => self.resolve_start(self.config.start).await?,
            (_, Some(saved)) => match self.resume(&saved).await {
                Err(gap) if gap.is_gap() => {
                    let behind_gap = self.find_position_behind_gap(saved, &gap).await;
                    gaps.push(gap.into());
                    behind_gap?
                }
                resumed => resumed?,
            },
        };
        position.server = self.facts.identity();
        Ok(position)
    }

    pub(crate) fn may_be_of_this_server(self, saved: &Checkpoint) -> bool {
        matches!(saved.log_position(), LogPosition::Mongodb(saved)
            if self.facts.has_collection_of(&saved.server) || !self.facts.has_moved_from(&saved.server))
    }

    /// Fails unless the server has this checkpoint's history, and all that followed.
    pub(crate) async fn resume(self, saved: &MongodbPosition) -> Result<MongodbPosition, MongodbError> {
        let topology = &self.facts.topology;
        // One router's time can be behind that of another.
        if !topology.is_sharded() && saved.time > topology.end {
            return Err(MongodbError::OtherHistory {
                sign: "its oplog ends before the checkpoint",
            });
        }
        let mut landmark = self.server.search_landmark(saved.landmark.as_deref()).await?;
        // The drop of a known outbox is a landmark too.
        let (known, times) = (
            &saved.server.collections,
            (saved.resume_time(), topology.end.previous()),
        );
        if landmark == LandmarkSearch::Unknown
            && !known.is_empty()
            && !self.facts.has_collection_of(&saved.server)
            && !self.facts.has_moved_from(&saved.server)
            && self
                .server
                .has_removed_collection(&self.config.outbox, times, known)
                .await?
        {
            landmark = LandmarkSearch::Found;
        }
        let position = self.facts.judge_history(saved, landmark)?;
        if !self.has_oplog_from(position.resume_time()).await? {
            return Err(MongodbError::RolledOver(position.resume_time()));
        }
        match position.replaced_outbox {
            Some(outbox) => Err(MongodbError::Replaced(outbox)),
            None => Ok(position),
        }
    }

    async fn has_oplog_from(self, time: ClusterTime) -> Result<bool, MongodbError> {
        self.server
            .has_oplog_from(&self.config.outbox, time, &self.facts.topology)
            .await
    }

    async fn find_oldest_time(self) -> Result<ClusterTime, MongodbError> {
        self.server
            .find_oldest_time(&self.config.outbox, &self.facts.topology)
            .await
    }

    async fn find_position_behind_gap(
        self,
        saved: MongodbPosition,
        gap: &MongodbError,
    ) -> Result<MongodbPosition, MongodbError> {
        if let MongodbError::Replaced(_) = gap {
            return Ok(MongodbPosition {
                replaced_outbox: None,
                ..saved
            });
        }
        let published = saved.landmark.map_or(saved.time, |landmark| landmark.time);
        let time = published.min(self.facts.topology.end);
        Ok(MongodbPosition::before(if self.has_oplog_from(time).await? {
            time
        } else {
            self.find_oldest_time().await?
        }))
    }

    async fn resolve_start(self, start: MongodbStart) -> Result<MongodbPosition, MongodbError> {
        let end = self.facts.topology.end;
        let outside = |time, place, remedy| Err(MongodbError::OutsideOplog { time, place, remedy });
        let time = match start {
            MongodbStart::Earliest => self.find_oldest_time().await?,
            MongodbStart::Latest => end,
            // A router's time moves only every ten seconds.
            MongodbStart::At(time)
                if time > end && (!self.facts.topology.is_sharded() || time.seconds() > end.seconds() + 30) =>
            {
                return outside(time, "after the end of", format!("name {end} or an earlier time"));
            }
            MongodbStart::At(time) if self.has_oplog_from(time).await? => time,
            MongodbStart::At(time) => {
                return outside(
                    time,
                    "no longer in",
                    format!(
                        "name {} or a later time, which skips the events before it. A new pipeline can send its documents \
                         with `start: {{backfill: true}}`",
                        self.find_oldest_time().await?
                    ),
                );
            }
        };
        Ok(MongodbPosition {
            server: self.facts.identity(),
            ..MongodbPosition::before(time)
        })
    }
}

/// Completes a position that an operator names.
pub(crate) async fn resolve_given_time(
    config: &MongodbSourceConfig,
    time: ClusterTime,
) -> Result<MongodbPosition, MongodbError> {
    let server = &MongodbServer::connect(&config.dsn).await?;
    let facts = &ServerFacts::query(server, config).await?;
    OplogStart { server, config, facts }
        .resolve_start(MongodbStart::At(time))
        .await
}

/// The time from which a replay of the events since `wanted` reads the oplog.
pub(crate) async fn find_replay_start(
    config: &MongodbSourceConfig,
    wanted: ClusterTime,
) -> Result<ClusterTime, MongodbError> {
    let server = &MongodbServer::connect(&config.dsn).await?;
    let facts = &ServerFacts::query(server, config).await?;
    let start = OplogStart { server, config, facts };
    let wanted = wanted.min(facts.topology.end);
    if start.has_oplog_from(wanted).await? {
        Ok(wanted)
    } else {
        start.find_oldest_time().await
    }
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::OplogLandmark;

    use super::*;

    #[test]
    fn a_checkpoint_is_continued_only_on_evidence_of_the_same_history() {
        use LandmarkSearch::{Found, Missing, Unknown};
        let saved = MongodbPosition {
            landmark: Some(Arc::new(OplogLandmark {
                time: ClusterTime::new(5, 1),
                collection: "d.outbox".to_owned(),
                checksum: 0,
            })),
            server: Arc::new(MongodbIdentity {
                members: vec!["a".to_owned(), "b".to_owned()],
                collections: vec!["old".to_owned()],
            }),
            ..MongodbPosition::before(ClusterTime::new(9, 1))
        };
        for (member, uuid, landmark, resumed_at) in [
            ("b", "old", Found, Some(9)),
            ("b", "old", Unknown, Some(9)),
            ("b", "old", Missing, None),
            ("b", "new", Found, Some(9)),
            ("b", "new", Unknown, None),
            ("c", "old", Found, Some(5)),
            ("c", "old", Unknown, None),
        ] {
            let facts = ServerFacts {
                topology: Topology {
                    members: vec![member.to_owned()],
                    end: ClusterTime::new(10, 1),
                    election: None,
                },
                collections: vec![Collection {
                    database: "d".to_owned(),
                    name: "outbox".to_owned(),
                    uuid: Some(uuid.to_owned()),
                    is_view: false,
                    is_capped: false,
                }],
            };
            let judged = facts.judge_history(&saved, landmark).ok();
            assert_eq!(
                judged.map(|position| position.time.seconds()),
                resumed_at,
                "{member} {uuid} {landmark:?}"
            );
        }
    }
}
