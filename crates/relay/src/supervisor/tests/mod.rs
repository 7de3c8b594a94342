//! Tests of a whole pipeline without servers.

mod simulation;
