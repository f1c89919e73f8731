//! Finds transactions by idempotency key, for `unanimo why --key`, and by key or id, for the page.

use std::collections::BTreeMap;

use futures::future::{join_all, try_join_all};
use serde_json::{Value, json};
use unanimo_core::{IdempotencyKey, TransactionId};
use unanimo_proto::v1;

use super::view::ClusterView;
use super::{ClusterOperator, Explanation, Operator, OperatorError};

impl ClusterOperator {
    /// Explains the latest transaction under a key, for each client that has used it.
    ///
    /// # Errors
    ///
    /// Also if there is none: [`OperatorError::UnusedKey`], or the lack of a leader if that is not certain.
    pub async fn why_key(&self, key: &IdempotencyKey) -> Result<Vec<Explanation>, OperatorError> {
        let view = self.view().await?;
        let found = self.under_key(&view, key).await?;
        match (found.is_empty(), view.leader()) {
            (false, _) => Ok(found),
            (true, Some(_)) => Err(OperatorError::UnusedKey),
            (true, None) => Err(OperatorError::NoLeader),
        }
    }

    /// The transactions that have this text as their id or key, for the page. Keys are often UUIDs, so the
    /// form of the text does not tell which is meant.
    pub(crate) async fn search(&self, text: &str) -> Result<Value, OperatorError> {
        let view = self.view().await?;
        let (mut found, mut gap) = (Vec::new(), None);
        if let Ok(transaction) = text.trim().parse::<TransactionId>() {
            let explanation = self.why_in(&view, transaction).await?;
            found.extend(
                explanation
                    .known
                    .is_some()
                    .then(|| explanation.object_with_texts()),
            );
        }
        if let Ok(key) = IdempotencyKey::new(text) {
            match self.under_key(&view, &key).await {
                Ok(explanations) => found.extend(explanations.iter().map(|explanation| {
                    let mut object = explanation.object_with_texts();
                    object["key"] = json!(text);
                    object
                })),
                Err(error) => gap = Some(format!("keys could not be searched: {error}")),
            }
        }
        if view.leader().is_none() {
            gap = Some("no leader answers, and the other nodes may lack the latest transactions".to_owned());
        }
        Ok(json!({ "found": found, "gap": gap }))
    }

    /// Asks the leader or, without one, all nodes.
    async fn under_key(
        &self,
        view: &ClusterView,
        key: &IdempotencyKey,
    ) -> Result<Vec<Explanation>, OperatorError> {
        let nodes = match view.leader() {
            Some(leader) => vec![leader],
            None => view.answering().map(|(node, _)| node).collect(),
        };
        let asked = nodes
            .into_iter()
            .map(|node| async move { bindings(&view.operator(node)?, key).await });
        let (mut clients, mut failed) = (BTreeMap::new(), None);
        for answer in join_all(asked).await {
            match answer {
                Ok(bindings) => clients.extend(bindings),
                Err(error) => failed = Some(error),
            }
        }
        if let Some(error) = failed.filter(|_| clients.is_empty()) {
            return Err(error);
        }
        try_join_all(clients.into_iter().map(|(transaction, client)| async move {
            let mut explanation = self.why_in(view, transaction).await?;
            explanation.client = Some(client).filter(|client| !client.is_empty());
            Ok(explanation)
        }))
        .await
    }
}

/// The transactions under a key at one node, each with its client.
async fn bindings(
    node: &Operator,
    key: &IdempotencyKey,
) -> Result<Vec<(TransactionId, String)>, OperatorError> {
    let request = v1::GetTransactionsRequest {
        idempotency_key: key.to_string(),
        ..Default::default()
    };
    let reply = node.transactions(request).await?;
    if reply.idempotency_key.is_empty() {
        let address = node.address().to_owned();
        return Err(OperatorError::Unsupported { address });
    }
    let bindings = reply.bindings.into_iter();
    Ok(bindings
        .filter_map(|binding| Some((binding.transaction.parse().ok()?, binding.client)))
        .collect())
}
